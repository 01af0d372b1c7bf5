"""Handle standard streams that are closed, full, or connected to a terminal with another encoding.

As in Docker, text is UTF-8 in both directions regardless of the locale, so that scripts get the same output everywhere.
Bytes that are not valid UTF-8 pass through.
"""

import os
import sys
from io import TextIOWrapper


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
