"""The output layer: all text that a command prints has its control characters escaped.

`escaped_streams` wraps standard output and standard error, so `click.echo` is safe by default. The wrapper cannot tell
a command's newlines from those in a value: tables and `render_fields` escape them, and other views call `escape_line`.
Raw output is explicit: bytes (logs, attach, archives) go to `sys.stdout.buffer`, cursor movement through `write_raw`.

`prepare` handles streams that are closed, or connected to a terminal with another encoding. As in Docker, text is UTF-8
in both directions regardless of the locale. Bytes that are not valid UTF-8 pass through.
"""

import os
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import TextIOWrapper
from typing import Any, TextIO, cast

from pyswarm.common.printable import escape_text


@contextmanager
def escaped_streams() -> Iterator[None]:
    stdout, stderr = (cast(TextIO, _EscapingStream(stream)) for stream in (sys.stdout, sys.stderr))
    with redirect_stdout(stdout), redirect_stderr(stderr):
        yield


def write_raw(stream: TextIO, text: str) -> None:
    """Write text without escaping it. The caller has escaped whatever in it is untrusted."""
    raw_stream = stream.wrapped if isinstance(stream, _EscapingStream) else stream
    raw_stream.write(text)
    raw_stream.flush()


def echo_document(text: str, *, end: str = "\n") -> None:
    """Print the content of a file: escaped on a terminal, and unchanged when it is redirected."""
    write_raw(sys.stdout, (escape_text(text) if sys.stdout.isatty() else text) + end)


class _EscapingStream:
    def __init__(self, wrapped: TextIO) -> None:
        self.wrapped = wrapped

    def write(self, text: str) -> int:
        # Bytes raise TypeError here, which is how Click recognises a text stream.
        self.wrapped.write(escape_text(text))
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self.wrapped, name)


def prepare() -> None:
    """Make stdin, stdout and stderr usable; a closed stream (`>&-`) is reopened on /dev/null.

    Otherwise the next file or socket to be opened would get its descriptor, and with it the printed output.
    """
    sys.stdin = sys.stdin or open(os.devnull)  # noqa: SIM115
    sys.stdout = sys.stdout or open(os.devnull, "w")  # noqa: SIM115
    sys.stderr = sys.stderr or open(os.devnull, "w")  # noqa: SIM115
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if isinstance(stream, TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")


def flush_or_discard_output() -> None:
    """Flush stdout, or discard its buffer if it is broken: Python would report the error again at exit."""
    try:
        sys.stdout.flush()
    except OSError:
        discard_output()


def discard_output() -> None:
    """Redirect buffered and future standard output to /dev/null."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
