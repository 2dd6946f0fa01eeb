"""The access keys of the HTTP broker."""
