"""Sweeps, retention, and the detection of copied databases."""
