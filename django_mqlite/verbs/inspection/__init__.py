"""Find messages, explain their states, and wait for them. Reads only."""
