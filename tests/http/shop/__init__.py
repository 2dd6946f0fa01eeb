"""An app with the tasks that clients call by name."""
