"""Persist which paths have changed over to WireGuard, so that none of them is plain again after a reboot."""

from pathlib import Path

import msgspec

from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.model.updates import Changeover

log = get_logger(__name__)


def read_changeover(paths: NodePaths) -> Changeover | None:
    try:
        return msgspec.json.decode(_file(paths).read_bytes(), type=Changeover)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.warning(
            "failed to read which paths are encrypted; probing them again", file=_file(paths), reason=str(error)
        )
        return None


def store_changeover(paths: NodePaths, changeover: Changeover) -> None:
    """A failure is only logged: a full disk is no reason to keep a path plain."""
    try:
        atomic_write(_file(paths), msgspec.json.encode(changeover), sync=Sync.FULL, mode=0o600)
    except OSError as error:
        log.warning("failed to store which paths are encrypted", file=_file(paths), reason=str(error))


def _file(paths: NodePaths) -> Path:
    return paths.worker / "encrypted-paths.json"
