"""Parse a daemon's command line. Standard library only.

pyswarmd and systemd pass at most `--root ROOT`. That case is parsed by hand, because importing argparse would add
0.4 MB to each daemon's memory.
"""

import sys
from collections.abc import Mapping
from types import MappingProxyType, SimpleNamespace
from typing import Any


def read_arguments(
    program: str, description: str, options: Mapping[str, Mapping[str, Any]] = MappingProxyType({})
) -> Any:
    """Return a namespace with `root` and each flag, None if absent. `options` maps flags to argparse keywords."""
    argv = sys.argv[1:]
    if not argv or (len(argv) == 2 and argv[0] == "--root" and not argv[1].startswith("-")):
        defaults = dict.fromkeys(flag.removeprefix("--").replace("-", "_") for flag in options)
        return SimpleNamespace(root=argv[1] if argv else None, **defaults)
    import argparse

    parser = argparse.ArgumentParser(prog=program, description=description)
    parser.add_argument("--root", help="root directory of state and sockets (default: $PYSWARM_ROOT or /)")
    for flag, keywords in options.items():
        parser.add_argument(flag, default=None, **keywords)
    return parser.parse_args(argv)
