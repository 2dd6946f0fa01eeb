"""Run a handler in a thread or on the event loop, renew its lease, and enforce its timeout."""
