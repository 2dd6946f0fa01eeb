"""An app whose module of tasks can break."""
