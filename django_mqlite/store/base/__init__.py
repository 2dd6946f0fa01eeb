"""The parts that all subjects of the store share: statements, rows, rules and dialects."""
