"""Pass the files of a stopped container with `keeps_files` on to the container that continues with them.

The writable layers and anonymous volumes are renamed, so their size does not matter. Logs stay. The marker
`has-files` is renamed last: a transfer that was interrupted is completed by repeating it.
"""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.launch import Launcher
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.container.mounts.written_files import WrittenFileKeeper
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.container.runs.files import sync
from pyswarm.agent_runtime.container.state_directory import HAS_FILES_MARKER, StateDirectory
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.volume import CONTAINER_VOLUMES
from pyswarm.common.log import get_logger
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)

_SERVICE_LABEL: Final = "pyswarm.service"


@dataclass(frozen=True, kw_only=True)
class FileTransfers:
    inventory: Inventory
    locks: ContainerLocks
    launcher: Launcher
    state: StateDirectory
    written_files: WrittenFileKeeper

    async def take(self, container_id: str) -> bool:
        """Give a created container the files of its `files_from`, if this node has them and they fit.

        Returns False, and changes nothing, while their container runs. Raises NotFound and FailedPrecondition.
        """
        try:
            return await self.locks.run_shielded(self._take(container_id))
        except OSError as error:
            # A task's status has no field for a remedy, so it goes into the message.
            raise FailedPrecondition(
                f"failed to take over the files of the previous container: {error.strerror}. "
                f"Free disk space on the node, or repair its disk: `df -h {self.state.root}`.",
                remedy="",
            ) from error

    async def _take(self, container_id: str) -> bool:
        async with self.locks.locked(container_id) as target:
            if not target.record.config.files_from or target.record.state != pb.CREATED or self._has_files(target):
                return True
            while (source := self._source_for(target.record)) is not None:
                async with source.lock:
                    if not self._has_files(source):
                        continue  # it was removed meanwhile, or another container took them
                    if source.record.is_alive:
                        return False
                    await self._transfer(source, target)
                    return True
            log.info("starting afresh: this node has no matching files of the previous task", container=container_id)
            (target.directory / HAS_FILES_MARKER).touch()
            target.record = replace(target.record, has_files=True)
            return True

    def _has_files(self, entry: Entry) -> bool:
        return path_exists(entry.directory / HAS_FILES_MARKER)

    def _source_for(self, target: ContainerRecord) -> Entry | None:
        """Another successor may have taken the files, if its node went down before it could report its start."""
        source_id = target.config.files_from
        named = self.inventory.find(source_id)
        if named is not None and self._has_files(named):
            candidates = [named]
        else:
            candidates = [entry for entry in self.inventory if entry.record.config.files_from == source_id]
        return next((entry for entry in candidates if self._has_files(entry) and _fits(entry.record, target)), None)

    async def _transfer(self, source: Entry, target: Entry) -> None:
        await self.launcher.discard_held(source)
        if source.record.outcome is not None:
            await source.cleaned.wait()  # until its overlays are unmounted
        await asyncio.to_thread(self._move, source.record, target.record)
        source.record = replace(source.record, has_files=False)
        target.record = replace(target.record, has_files=True)

    def _move(self, source: ContainerRecord, target: ContainerRecord) -> None:
        old, new = self.state.path(source.id), self.state.path(target.id)
        old_layer, new_layer = self.state.limited_layer(source), self.state.limited_layer(target)
        if old_layer is not None and new_layer is not None:
            new_layer.take_from(old_layer)
        else:
            _move_tree(old / "upper", new / "upper")
            _move_tree(old / "image-mounts", new / "image-mounts")
        _move_tree(old / CONTAINER_VOLUMES, new / CONTAINER_VOLUMES)
        self.written_files.withdraw(source, target)

        (old / HAS_FILES_MARKER).rename(new / HAS_FILES_MARKER)
        (old / "upper").mkdir(exist_ok=True)  # for `docker diff` and `docker cp`
        sync([new, old])


def _fits(source: ContainerRecord, target: ContainerRecord) -> bool:
    """A writable layer is only valid on the layers beneath which it was written, and a tag may have moved since."""
    return _layer_conditions(source) == _layer_conditions(target)


def _layer_conditions(record: ContainerRecord) -> tuple[object, ...]:
    config, created = record.config, record.created
    mounted = {mount.target: created.mounted_images[mount.source].layers for mount in config.mounts if mount.is_image}
    return config.labels.get(_SERVICE_LABEL), created.layers, mounted, created.first_id, config.layer_limit_bytes


def _move_tree(old: Path, new: Path) -> None:
    if not path_exists(old):
        return
    if path_exists(new):
        remove_tree(str(new))
    old.rename(new)
