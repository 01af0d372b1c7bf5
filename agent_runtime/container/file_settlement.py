"""Set aside or discard the files of a task's stopped container, once no later container is to take them over."""

import errno
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.mounts.layer_files import erase_layer, set_layer_aside
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.container.state_directory import HAS_FILES_MARKER, StateDirectory
from pyswarm.agent_runtime.kernel.files.trees import tree_bytes
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import DISK_FULL_REMEDY, FailedPrecondition, ResourceExhausted

log = get_logger(__name__)

_READABLE_LAYER_BYTES_MAX: Final = 16 << 20
_SETTLED_MARKER: Final = "files-settled"
"""Keeps files from returning after a user has removed their set."""


@dataclass(frozen=True, kw_only=True)
class FileSettlement:
    state: StateDirectory
    store: KeptFiles

    async def settle(self, entry: Entry, *, discard: bool) -> None:
        """The caller holds the container's lock, and its overlay is unmounted.

        Raises ResourceExhausted if the disk is too full to set the files aside. After other errors they stay in place.
        """
        container_id = entry.record.id
        try:
            await run_to_completion(partial(self._settle, entry.record, discard=discard), takes_long=True)
        except (OSError, FailedPrecondition) as error:
            log.error("failed to settle a task's files", container=container_id, discard=discard, error=error)
            if not discard and isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise ResourceExhausted(
                    f"the disk is too full to keep the files of container {container_id}, so it stays",
                    remedy=DISK_FULL_REMEDY,
                ) from error
        else:
            entry.record = replace(entry.record, has_files=False)

    def _settle(self, record: ContainerRecord, *, discard: bool) -> None:
        directory, upper = self.state.path(record.id), Path(self.state.writable(record)) / "upper"
        if path_exists(directory / _SETTLED_MARKER):
            return

        has_layer = path_exists(upper)  # a limited one may have been passed on
        if has_layer and not discard:
            set_layer_aside(self.store, record, upper)
        (directory / HAS_FILES_MARKER).unlink(missing_ok=True)

        if has_layer and (discard or not _stays_readable(record, upper)):
            erase_layer(upper)
        (directory / _SETTLED_MARKER).touch()


def _stays_readable(record: ContainerRecord, upper: Path) -> bool:
    """As in Swarm, `docker cp` can still read a failed task's files. A persistent replica's have always moved on.

    A large layer goes, so that removing its kept files frees the space.
    """
    return not record.config.keeps_files and tree_bytes(str(upper)) <= _READABLE_LAYER_BYTES_MAX
