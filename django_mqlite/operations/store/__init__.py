"""The SQL of the operator's actions."""
