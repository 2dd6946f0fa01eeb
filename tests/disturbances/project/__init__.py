"""A project with every kind of work. Only the processes that the tests start import it."""
