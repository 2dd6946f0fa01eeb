"""The overview: the problems, the queues with their figures, and the workers."""
