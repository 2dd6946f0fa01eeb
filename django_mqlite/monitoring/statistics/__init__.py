"""The counts of messages, deliveries and tasks, and the deaths of workers."""
