"""An app with a view that enqueues tasks."""
