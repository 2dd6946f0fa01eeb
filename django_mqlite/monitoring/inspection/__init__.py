"""Find messages, and explain their states. Reads only."""
