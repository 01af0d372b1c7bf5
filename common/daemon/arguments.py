"""Parse a daemon's command line. Standard library only.

pyswarmd and systemd pass at most `--root ROOT`. Only other command lines load argparse, which would keep 0.4 MB of each
daemon's memory.
"""

import sys
from collections.abc import Mapping
from types import MappingProxyType, SimpleNamespace
from typing import Any


def read_arguments(
    program: str, description: str, options: Mapping[str, Mapping[str, Any]] = MappingProxyType({})
) -> Any:
    """Return a namespace with `root` and `options`, which are argparse's keywords by flag. Absent ones are None."""
    words = sys.argv[1:]
    if not words or (len(words) == 2 and words[0] == "--root" and not words[1].startswith("-")):
        absent = dict.fromkeys(flag.removeprefix("--").replace("-", "_") for flag in options)
        return SimpleNamespace(root=words[1] if words else None, **absent)
    import argparse

    parser = argparse.ArgumentParser(prog=program, description=description)
    parser.add_argument("--root", help="root directory of state and sockets (default: $PYSWARM_ROOT or /)")
    for flag, keywords in options.items():
        parser.add_argument(flag, default=None, **keywords)
    return parser.parse_args(words)
