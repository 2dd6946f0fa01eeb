"""The workflows of each contender, and their measurement."""
