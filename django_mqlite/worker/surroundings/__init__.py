"""Prepare, guard and clean what surrounds a handler: its context, connections and processes."""
