"""The operator's actions: redrive, purge, cancel, discard, export, back up and move."""
