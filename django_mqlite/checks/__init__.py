"""System checks, by subject, and the diagnosis of `mqlite doctor`."""
