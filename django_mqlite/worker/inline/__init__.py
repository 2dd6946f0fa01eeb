"""Deliver messages in the caller's thread, without a worker: for drain(), EAGER and tests."""
