"""`make mutants`: plant one fault at a time, in memory, and check that a quick test fails."""
