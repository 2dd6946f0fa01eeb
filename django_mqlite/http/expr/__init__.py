"""The filter language of mqlite's clients, expr, and its translation to CEL."""
