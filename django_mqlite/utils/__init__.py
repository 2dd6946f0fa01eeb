"""Tools that several layers use. They have no queue logic and run no queries."""
