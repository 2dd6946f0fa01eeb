"""The file that SQLite opens for a name or URI."""

from os import fsencode
from pathlib import Path
from urllib.parse import parse_qs, quote, unquote, urlsplit

from ..utils.platforms import system

URI = "file:"
SERVERS = ("libsql://", "https://", "http://")

SUFFIXES = ("", "-wal", "-shm")
"""The files of a database in WAL mode."""

WORKERS, RESULTS = "-doorbell", "-results-doorbell"
"""The files of the notifiers."""


def file_of(name: str) -> Path | None:
    """Return the absolute path of a database, or None for an in-memory, temporary or remote one."""
    if name in ("", ":memory:") or name.startswith(SERVERS):
        return None
    if not name.startswith(URI):
        return Path(name).absolute()
    parts = urlsplit(name)
    query = parse_qs(parts.query)
    in_memory = query.get("mode") == ["memory"] or query.get("vfs") == ["memdb"]
    if in_memory or parts.path in ("", ":memory:"):
        return None
    return system.path_in_uri(unquote(parts.path)).absolute()


def absolute_name(name: str) -> str:
    """Return a name or URI of the same file that does not depend on the current directory."""
    file = file_of(name)
    if file is None or not name.startswith(URI):
        return str(file or name)
    return uri_of(file, urlsplit(name).query)


def uri_of(file: Path, query: str) -> str:
    """Return the URI of an absolute path, with these parameters."""
    # Not as_uri(), which makes the server of a UNC path the host; SQLite refuses a host.
    path = quote(fsencode(file.as_posix().removeprefix("/")), safe="/:")
    return f"{URI}///{path}?{query}".removesuffix("?")


def is_replicated(path: Path) -> bool:
    """Return whether Litestream replicates the file, and therefore makes its checkpoints."""
    # Litestream's tables would prove less than its directory: every restored copy has them.
    names = (path, path.resolve())
    return any(name.with_name(f".{name.name}-litestream").is_dir() for name in names)
