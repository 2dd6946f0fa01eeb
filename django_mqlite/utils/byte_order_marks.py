"""Detect the encoding of a file from its byte order mark, which Windows programs often write."""

import codecs

MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",  # begins like the mark of UTF-16
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8-sig",
}


def marked_encoding(content: bytes) -> str | None:
    """Return the encoding that the first bytes indicate, or None if they are not a mark."""
    return next((name for mark, name in MARKS.items() if content.startswith(mark)), None)
