"""The overview: a status line, the queues with their figures, and the workers."""
