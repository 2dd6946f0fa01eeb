"""Sweeps, retention, and maintenance of the database."""
