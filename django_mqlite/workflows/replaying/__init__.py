"""Call a workflow again, and match its steps to those that are recorded."""
