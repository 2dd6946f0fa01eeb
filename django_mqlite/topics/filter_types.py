"""Recognize a filter that cannot be true or false for any message.

The CEL library has neither a type checker nor a syntax tree, and a sample message proves nothing
about other messages. So this reads the outermost operation, and accepts whatever is in doubt.
"""

import re
from collections.abc import Iterator

OPERATOR = r"[=!<>&|]|\bin\b"
PREDICATE = r"\b(?:all|contains|endsWith|exists|exists_one|existsOne|has|matches|startsWith)"

SOURCE = re.compile(rf"{OPERATOR}|{PREDICATE}\s*\(|\b(?:true|false|body_json)\b")
"""Code that can produce a boolean. No variable but `body_json` contains one."""

CONDITIONAL = re.compile(r"[^?]*\?([^:]*):(.*)", re.DOTALL)

OTHER_TYPE = re.compile(
    r"[-+*/%]|^(?:\[ *\]|\{ *\})$"
    r"|\b(?:bytes|double|duration|filter|int|length|size|string|timestamp|type|uint)\s*\( *\)$"
)
"""The outline of arithmetic, a list, a map, or a call that returns another type."""


def may_be_boolean(code: str) -> bool:
    """Return False if no result of the code is a boolean. Its texts and comments are blanked."""
    return any(
        re.search(OPERATOR, outline) or (SOURCE.search(part) and not OTHER_TYPE.search(outline))
        for part, outline in _results(code)
    )


def _results(code: str) -> Iterator[tuple[str, str]]:
    """Yield the code and the outline of each branch that can be the result."""
    parts = [code]
    while parts:
        outline = _outline(part := parts.pop().strip())
        if match := CONDITIONAL.fullmatch(outline):
            parts += [part[slice(*match.span(branch))] for branch in (1, 2)]
        elif re.fullmatch(r"\( *\)", outline):
            parts.append(part[1:-1])
        else:
            yield part, outline


def _outline(code: str) -> str:
    """Return the code with spaces instead of the contents of its brackets."""
    characters, depth = [], 0
    for character in code:
        depth -= character in ")]}"
        characters.append(" " if depth else character)
        depth += character in "([{"
    return "".join(characters)
