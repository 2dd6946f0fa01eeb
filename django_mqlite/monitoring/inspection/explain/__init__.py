"""The explanations of `mqlite why` and the admin; `message.py` is the entry point."""
