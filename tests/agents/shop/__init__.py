"""An app with a task of each kind, each of which leaves a row."""
