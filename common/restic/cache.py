"""restic's cache directory, which all repositories on a node share. Blocking."""

import hashlib
from pathlib import Path

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import FailedPrecondition

log = get_logger(__name__)


def prepare_cache(directory: Path) -> dict[str, str]:
    """Create the cache directory, and return the environment variables that make restic use it.

    TMPDIR points there too, because restic assembles packs in TMPDIR and /tmp may be a small tmpfs.
    """
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise FailedPrecondition(
            f"failed to create restic's cache: {error}", remedy="Check that this node's disk is writable and not full."
        ) from None
    return {"RESTIC_CACHE_DIR": str(directory.absolute()), "TMPDIR": str(directory.absolute())}


def remove_damaged_files(directory: Path) -> None:
    """Remove the files whose name is not their hash. restic 0.14 would use them even after a repository's repair."""
    try:
        for path in directory.glob("*/*/??/" + "?" * 64):
            with path.open("rb") as file:
                if hashlib.file_digest(file, "sha256").hexdigest() != path.name:
                    path.unlink()
    except OSError as error:
        log.warning("failed to check restic's cache", directory=directory, error=error)
