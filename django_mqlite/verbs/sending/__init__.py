"""Enqueue and publish."""
