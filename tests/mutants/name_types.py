"""The types that mypy infers for the variables and attributes in some files."""

import os
import pickle
import zlib
from concurrent.futures import ProcessPoolExecutor
from functools import cache
from pathlib import Path

from tests.mutants.base import RESULTS
from tests.support.source import PACKAGE, module_of

Span = tuple[int, int, int, int]
"""The first line and column of an expression, and the last ones."""

UNSPECIFIC = ("Any", "None", "object", "builtins.object", "def ()")


@cache
def types_by_file(files: tuple[Path, ...]) -> dict[Path, dict[Span, str]]:
    """Return the types. They are stored until one of the files changes."""
    checksum = zlib.crc32(b"".join(bytes(path) + path.read_bytes() for path in files))
    if not (stored := RESULTS / f"types-{checksum:x}.pickle").exists():
        RESULTS.mkdir(parents=True, exist_ok=True)
        with ProcessPoolExecutor(1) as pool:  # mypy's plugin sets up Django
            stored.write_bytes(pickle.dumps(pool.submit(infer, files).result()))
    return pickle.loads(stored.read_bytes())


def infer(files: tuple[Path, ...]) -> dict[Path, dict[Span, str]]:
    from mypy import build, main, nodes  # noqa: PLC0415 - only this process needs them
    from mypy.server.subexpr import get_subexpressions  # noqa: PLC0415

    sources, options = main.process_options([f"--cache-dir={os.devnull}", str(PACKAGE)])
    options.preserve_asts = options.export_types = True
    result = build.build(sources, options)
    return {
        path: {
            (node.line, node.column, node.end_line, node.end_column): kind
            for node in get_subexpressions(result.files[module_of(path)])
            if isinstance(node, nodes.RefExpr)
            and (kind := str(result.types.get(node))) not in UNSPECIFIC
        }
        for path in files
    }
