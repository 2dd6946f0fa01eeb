"""A progress bar for the pages of a project; `templatetags/mqlite.py` has its tag."""
