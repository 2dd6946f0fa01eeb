"""Benchmarks. Timings belong here and in docs/reference/performance.md, never in a test.

A scenario is a module in one of the folders that has a function `run()`, which returns its rows.
"""
