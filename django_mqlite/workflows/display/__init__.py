"""Show a run to people: in the admin, in `mqlite show` and in `mqlite why`."""
