"""Queue rows: declare, configure, pause and count."""
