"""Start a worker, and run its handlers in child processes that a supervisor watches."""
