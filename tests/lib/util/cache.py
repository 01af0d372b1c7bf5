"""A cache of what tests build or download, shared by all checkouts of a user. Deleting it between runs is safe.

Callers only read an entry, and copy it if they need to change it. An entry's modification time is that of its last use.
"""

import hashlib
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from lib.util.locks import creating

CACHE_VARIABLE = "PYSWARM_TEST_CACHE"
DAY_SECONDS = 24 * 3600
KEEP_UNUSED_DAYS = 30
_DIGEST_LENGTH = 12
_STARTED = time.time()
"""A process keeps using the same downloads, however long it runs."""


def cached(name: str, inputs: object, build: Callable[[Path], object]) -> Path:
    """Return the folder that `build` has filled for these inputs, which are compared by their `repr`.

    `build` gets an empty folder that is renamed afterwards, so an interrupted build leaves no entry.
    """
    entry = cache_folder() / f"{name}-{_digest(inputs)}"
    with creating(entry):
        if not entry.exists():
            with tempfile.TemporaryDirectory(prefix=f".new-{entry.name}-", dir=entry.parent) as scratch:
                (folder := Path(scratch, entry.name)).mkdir()
                build(folder)
                subprocess.run(["sync", "--file-system", folder], check=True)  # or a power cut leaves a damaged entry
                folder.rename(entry)
        os.utime(entry)
    _remove_unused("*", days=KEEP_UNUSED_DAYS)
    return entry


def cached_download(name: str, inputs: object, build: Callable[[Path], object], *, refresh_days: int = 30) -> Path:
    """Like `cached`, for a source that changes, such as a Debian suite: each period of `refresh_days` has its entry."""
    series = f"{name}-{_digest(inputs)}"
    entry = cached(series, int(_STARTED / DAY_SECONDS) // refresh_days, build)
    _remove_unused(series, days=1)  # a run that began in the previous period may still use its entry
    return entry


def file_digests(paths: Iterable[str | Path]) -> list[str]:
    """Return the files' contents as an input for `cached`."""
    return [hashlib.sha256(Path(path).read_bytes()).hexdigest() for path in paths]


def cache_folder() -> Path:
    default = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "pyswarm-tests")
    return Path(os.environ.get(CACHE_VARIABLE) or default).absolute()


def _digest(inputs: object) -> str:
    return hashlib.sha256(repr(inputs).encode()).hexdigest()[:_DIGEST_LENGTH]


def _remove_unused(name_pattern: str, *, days: int) -> None:
    """Remove old entries, and what killed builds have left. Other files in the cache's folder stay."""
    folder, pattern = cache_folder(), f"{name_pattern}-{'[0-9a-f]' * _DIGEST_LENGTH}"
    for entry in folder.glob(pattern):
        if _is_older(entry, days):
            with creating(entry):
                if _is_older(entry, days):
                    # Renamed first, so that an interrupted removal leaves no partial entry.
                    _remove(entry.rename(folder / f".new-{entry.name}-{os.getpid()}"))
    for scratch in folder.glob(f".new-{pattern}-*"):
        if _is_older(scratch, days):
            _remove(scratch)


def _is_older(path: Path, days: int) -> bool:
    try:
        return path.stat().st_mtime < time.time() - days * DAY_SECONDS
    except FileNotFoundError:  # another run has removed it
        return False


def _remove(folder: Path) -> None:
    # A killed mmdebstrap leaves /dev and /proc mounted in its root.
    subprocess.run(["rm", "-rf", "--one-file-system", folder], check=True)
