"""Read the files that a user names on the command line, or standard input, with a size limit."""

import sys
from contextlib import nullcontext
from pathlib import Path
from typing import Final

import webencodings

from pyswarm.proto.errors import InvalidArgument

TEXT_BYTES_MAX: Final = 4 * 1024**2
"""Size limit for stack files and env files."""


def read_bytes(file: str, *, max_bytes: int) -> bytes:
    """Read a file, or standard input (`-`). Raises InvalidArgument, OSError.

    Stops reading at the limit, so that a wrong file name cannot exhaust memory.
    """
    with nullcontext(sys.stdin.buffer) if file == "-" else Path(file).open("rb") as source:
        content = source.read(max_bytes + 1)
    if len(content) > max_bytes:
        name = "<stdin>" if file == "-" else file
        raise InvalidArgument(f"{name} is larger than {max_bytes:,} bytes", remedy="Check that it is the right file.")
    return content


def read_text(file: str, *, max_bytes: int = TEXT_BYTES_MAX) -> str:
    """Read a file in UTF-8, or in UTF-16 as Windows PowerShell writes it. Raises InvalidArgument, OSError."""
    content = read_bytes(file, max_bytes=max_bytes)
    try:
        text, _ = webencodings.decode(content, "utf-8", errors="strict")
    except UnicodeDecodeError as error:
        line = error.object[: error.start].decode(error.encoding, errors="ignore").count("\n") + 1
        raise InvalidArgument(
            f"{'<stdin>' if file == '-' else file}:{line}: the file is not UTF-8 text",
            remedy="Check that it is the right file, and save it as UTF-8.",
        ) from error
    return text


def decode_token(content: bytes) -> str:
    """Decode the token or key in a file's content, replacing bytes that cannot be decoded."""
    text, _ = webencodings.decode(content, "utf-8", errors="replace")
    return text.strip()
