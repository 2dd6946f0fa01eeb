"""Enqueue messages."""
