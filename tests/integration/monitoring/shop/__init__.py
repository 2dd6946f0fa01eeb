"""An app whose work stops in many ways, each while a file of that name exists."""
