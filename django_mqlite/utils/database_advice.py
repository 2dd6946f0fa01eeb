"""Describe a database error, and what to do about it."""

ADVICE = {
    "is a restored backup": "delete that file before you start the project again",
    "malformed": "the file is damaged; stop everything that uses it and restore the last backup",
    "not a database": "the file is damaged or not a SQLite database; check NAME in DATABASES",
    "locked": "another writer held the lock longer than the timeout; look for long transactions",
    "lock timeout": "another transaction holds a row or a table; look for long transactions",
    "full": "the disk is full; free some disk space",
    "no space left": "the disk is full; free some disk space",
    "readonly": "the file or its directory cannot be written by this user",
    "unable to open": "the file is missing, or this user cannot write in its directory",
    "no such table": "run `manage.py migrate`",
    "disk i/o": "the disk is full or failing; check its free space and the system log",
    "does not exist": "run `manage.py migrate`, and check NAME in DATABASES",
    "permission denied": "grant the user access to the queue's tables and functions",
    "read-only": "connect to the primary server, and check `default_transaction_read_only`",
    "was silent": "check the server and the network, and look for a transaction that locks a table",
    **dict.fromkeys(
        ("too many clients", "connection slots are reserved"),
        "increase `max_connections` of the server, or start fewer workers",
    ),
    **dict.fromkeys(
        ("too many connections", "max_client_conn"),
        "raise the connection limit of the role, database or pooler, or start fewer workers",
    ),
    "connection": "check that the database server is running and can be reached",
}
"""The first fragment that the error contains decides, so the general ones come last."""


def advice(error: BaseException) -> str:
    """Return advice for this database error."""
    text = str(error).partition("\nLINE ")[0].lower()  # PostgreSQL quotes the statement there
    return next((hint for fragment, hint in ADVICE.items() if fragment in text), "see the error")


def summary(error: Exception) -> str:
    """Return the first line, because PostgreSQL's details may quote a row with its body."""
    return str(error).partition("\n")[0]
