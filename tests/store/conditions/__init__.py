"""Each writing statement beside rows that miss one of its conditions. `make mutants` checks them.

These tests call the store, because the operations check some conditions first, so that only a race
would reach those of the statement.
"""
