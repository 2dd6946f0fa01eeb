"""The worker's main loop: choose queues, claim messages, and write the outcomes of handlers."""
