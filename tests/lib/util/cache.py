"""A cache of what tests build or download, shared by all checkouts of a user. Deleting it at any time is safe."""

import hashlib
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

from lib.util.locks import creating

CACHE_VARIABLE = "PYSWARM_TEST_CACHE"


def cached(name: str, inputs: object, build: Callable[[Path], object]) -> Path:
    """Return the folder that `build` has filled for these inputs, which are compared by their `repr`.

    `build` gets an empty folder that is renamed afterwards, so an interrupted build leaves no entry.
    """
    entry = cache_folder() / f"{name}-{hashlib.sha256(repr(inputs).encode()).hexdigest()[:12]}"
    with creating(entry):
        if not entry.exists():
            with tempfile.TemporaryDirectory(prefix=".new-", dir=entry.parent) as scratch:
                (folder := Path(scratch, entry.name)).mkdir()
                build(folder)
                folder.rename(entry)
    return entry


def cache_folder() -> Path:
    default = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "pyswarm-tests")
    return Path(os.environ.get(CACHE_VARIABLE) or default)
