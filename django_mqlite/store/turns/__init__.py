"""Turns: the order of claims in a queue that is fair or has limits per key."""
