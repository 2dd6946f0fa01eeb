"""Redrive and purge dead letters."""
