"""Merge the folders of a container that is about to start, and answer `pyswarm up` about a volume's merges."""

import asyncio
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Final
from weakref import WeakValueDictionary

from msgspec.structs import replace

from pyswarm.agent_runtime.components import RuntimeComponents
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.mounts.image_mounts import SUBPATH_FILE, image_mounts_of, image_overlay
from pyswarm.agent_runtime.container.mounts.seeds import check_plain_volume
from pyswarm.agent_runtime.container.record import ContainerRecord
from pyswarm.agent_runtime.image.layers.overlay_diff import ChangeKind, changes
from pyswarm.agent_runtime.kernel.descriptors import closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.files.trees import remove_tree
from pyswarm.agent_runtime.threads import run_to_completion
from pyswarm.agent_runtime.volume.freeze import FreezeBroken, VolumeFreezer
from pyswarm.agent_runtime.volume.kept.records import KeptReason, origin_of
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.agent_runtime.volume.merge.files import read_manifest
from pyswarm.agent_runtime.volume.merge.folder import Folder, Keeper
from pyswarm.agent_runtime.volume.merge.plan import Conflict, Deploy, MergeState, is_superseded, is_within, with_spared
from pyswarm.agent_runtime.volume.merge.undo import expecting_first_merge, undone_files, with_undo_request
from pyswarm.agent_runtime.volume.ownership import author_on_node
from pyswarm.common import previous_release
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL, decode_manifest
from pyswarm.common.stored_paths import is_directory, path_exists
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

log = get_logger(__name__)

_WINNERS: Final = {
    Conflict.UNDECIDED: pb.FolderConflict.UNDECIDED,
    Conflict.AUTHOR_WINS: pb.FolderConflict.LOCAL,
    Conflict.PROGRAM_WINS: pb.FolderConflict.CLUSTER,
    Conflict.DATABASE: pb.FolderConflict.DATABASE,
}


class FolderMerger:
    def __init__(self, parts: RuntimeComponents, freezer: VolumeFreezer) -> None:
        self._parts = parts
        self._freezer = freezer
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def merge(self, container_id: str, since: float) -> None:
        """`since` is when the container's service got these images. Repeating the call is safe. Raises SwarmError."""
        entry = self._parts.inventory.entry(container_id)
        for mount in sorted(entry.record.config.mounts, key=lambda mount: mount.subpath):
            if mount.merge_image:
                check_plain_volume(mount)
            if mount.merge_image or AUTHOR_LABEL in mount.volume.labels:
                async with self._locks.setdefault(mount.source, asyncio.Lock()):
                    with self._reporting_errors(mount.source):
                        await self._bring_up_to_date(entry, mount, Deploy(mount.merge_image, since))

    async def inspect(self, query: pb.FolderQuery) -> pb.FolderStatus:
        check_volume_name(query.volume)
        async with self._locks.setdefault(query.volume, asyncio.Lock()):
            with self._reporting_errors(query.volume):
                return await run_to_completion(partial(self._inspect, query))

    async def _bring_up_to_date(self, entry: Entry, mount: types.Mount, deploy: Deploy) -> None:
        folder, top = self._folder(mount.source), os.fsencode(mount.subpath)
        state = await run_to_completion(folder.read_state)
        needs_undo = not deploy.image and top in state.awaiting_undo
        needs_merge = bool(deploy.image) and state.deploys.get(top) != deploy and not is_superseded(state, top, deploy)
        predecessor = self._predecessor(entry.record, mount) if mount.merge_path else None
        if predecessor is not None and f"{predecessor.id}:{mount.target}" in state.carried_over:
            predecessor = None
        if not needs_merge and not needs_undo and predecessor is None:
            return
        layers = tuple(map(str, (await self._parts.images.resolve(deploy.image)).layers)) if deploy.image else ()

        def work() -> None:
            volumes, keeper = self._parts.volumes, self._keeper(entry.record, mount)
            volumes.check_mountable(mount.source, must_exist=False)
            volumes.create(mount.source, mount.volume.labels)
            volumes.directory(mount.source).mkdir(mode=0o755, exist_ok=True)
            if needs_undo:
                folder.undo_first_merge(top, author=author_on_node(mount.volume.labels), keeper=keeper)
                log.info("undid a folder's first merge", volume=mount.source)
            if needs_merge:
                with self._opened(layers) as image:
                    manifest, author = read_manifest(image, mount.merge_path), author_on_node(mount.volume.labels)
                    plan = folder.merge(image, manifest, top, deploy, author=author, keeper=keeper)
                counts = {"written": len(plan.writes), "removed": len(plan.removals), "conflicts": len(plan.conflicts)}
                log.info("merged a folder", volume=mount.source, image=deploy.image, **counts)
            if predecessor is not None:
                self._carry_over(predecessor, mount, keeper)

        is_done = False
        self._parts.inventory.seed_layers[entry.record.id] = layers
        try:
            # The container's lock keeps a move or a restore from exchanging the volume meanwhile (exclusion.py).
            with suppress(FreezeBroken):
                async with self._freezer.frozen([mount.source]), entry.lock:
                    await run_to_completion(work, takes_long=True)
                    is_done = True
        finally:
            del self._parts.inventory.seed_layers[entry.record.id]
        if not is_done:
            raise Unavailable(f"a container that writes volume {mount.source} is stopping", remedy="Try again shortly.")

    def _predecessor(self, record: ContainerRecord, mount: types.Mount) -> ContainerRecord | None:
        """Return the replica's last container that has run with a private copy of the mount's image."""

        def replica_of(container: ContainerRecord) -> str:
            return container.config.labels.get("pyswarm.task.name", "").rpartition(".")[0]

        candidates = (
            other.record
            for other in self._parts.inventory
            if other.record.outcome is not None and replica_of(other.record) == replica_of(record)
            if self._private_copy(other.record, mount) is not None
        )
        return max(candidates, key=lambda other: other.created.created_at, default=None)

    def _private_copy(self, record: ContainerRecord, mount: types.Mount) -> Path | None:
        for directory, other in image_mounts_of(record, self._parts.host).items():
            is_same = other.writable and (other.source, other.target) == (mount.merge_image, mount.target)
            if is_same and path_exists(Path(directory, SUBPATH_FILE)):
                return Path(directory)
        return None

    def _carry_over(self, predecessor: ContainerRecord, mount: types.Mount, keeper: Keeper) -> None:
        folder, directory = self._folder(mount.source), self._private_copy(predecessor, mount)
        if directory is None:
            return  # the container was removed meanwhile, and what it wrote is among the kept files
        layers = predecessor.created.mounted_images[mount.merge_image].layers
        view_top = (directory / SUBPATH_FILE).read_bytes().strip(b"/")
        with directory_descriptor(directory / "upper") as upper:
            changed = [c for c in changes(upper, layers, skip=("__pycache__",)) if c.kind is not ChangeKind.IGNORED]
        paths = [path for change in changed if is_within(path := os.fsencode(change.path), view_top)]
        with closing_descriptor(image_overlay(layers, directory)) as view:
            if folder.carry_over(view, view_top, paths, os.fsencode(mount.subpath), keeper):
                self._parts.kept_files.discard_of(predecessor.config.labels["pyswarm.task"], mount.target)
        state = folder.read_state()
        folder.write_state(replace(state, carried_over=(*state.carried_over, f"{predecessor.id}:{mount.target}")))

    def _inspect(self, query: pb.FolderQuery) -> pb.FolderStatus:
        volumes, folder = self._parts.volumes, self._folder(query.volume)
        volume, state = volumes.find(query.volume), folder.read_state()
        if volume is None or not is_directory(volumes.directory(query.volume)):
            return pb.FolderStatus(is_mergeable=True)
        is_from_folder = AUTHOR_LABEL in volume.labels or b"" in state.files
        if not is_from_folder and not state.deploys and not any(volumes.directory(query.volume).iterdir()):
            return pb.FolderStatus(is_mergeable=True)  # as `volume create` left it

        status = pb.FolderStatus(is_mergeable=is_from_folder)
        status.images.update({os.fsdecode(top): deploy.image for top, deploy in state.deploys.items() if deploy.image})
        if query.manifest and query.first_merge:
            status.awaits_undo = self._record_first_merge(query, state)
            return status
        prepares_deploy = query.manifest and (query.spared or query.forgets_history)
        if query.prefer_local or query.prefer_cluster or query.forgets_order or prepares_deploy:
            volumes.check_unsealed(query.volume)
            choices = dict.fromkeys(query.prefer_local, False) | dict.fromkeys(query.prefer_cluster, True)
            state = replace(
                with_spared(state, query.spared),
                program_wins={**state.program_wins, **choices},
                deploys={} if query.forgets_order else state.deploys,
                history=() if query.forgets_history else state.history,
            )
            folder.write_state(state)
        if query.manifest:
            top, manifest = os.fsencode(query.subpath), decode_manifest(query.manifest)
            conflicts, deleted, replaced = folder.preview(top, manifest, state)
            status.is_rollback = bool(undone_files(state, top, manifest, Deploy(query.image, float("inf"))))
            status.conflicts.extend(pb.FolderConflict(path=path, winner=_WINNERS[c]) for path, c in conflicts.items())
            status.deleted[:], status.replaced[:] = deleted, replaced
            status.keeps_all = previous_release.CLIENTS_NEED_SUPPORT_FLAGS
        return status

    def _record_first_merge(self, query: pb.FolderQuery, state: MergeState) -> bool:
        """Return whether the folder awaits an undo."""
        self._parts.volumes.check_unsealed(query.volume)
        top = os.fsencode(query.subpath)
        if query.first_merge == pb.FolderQuery.EXPECT:
            state = expecting_first_merge(state, top)
        else:
            state = with_undo_request(state, top, is_requested=query.first_merge == pb.FolderQuery.UNDO)
        self._folder(query.volume).write_state(state)
        return top in state.awaiting_undo

    def _folder(self, volume: str) -> Folder:
        return Folder(self._parts.volumes.root / volume)

    def _keeper(self, record: ContainerRecord, mount: types.Mount) -> Keeper:
        return MountKeeper(self._parts.kept_files, record.config.labels, mount)

    @contextmanager
    def _opened(self, layers: Sequence[str]) -> Iterator[int]:
        directory = mkdtemp(prefix=".merge-", dir=self._parts.state.root)  # the next daemon erases a leftover
        try:
            with closing_descriptor(image_overlay(layers, Path(directory))) as image:
                yield image
        finally:
            remove_tree(directory)

    @contextmanager
    def _reporting_errors(self, volume: str) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            # A task's status has no field for a remedy, so it goes into the message.
            raise FailedPrecondition(
                f"failed to merge the project's files into volume {volume}: {error}. Nothing is lost. If the node's "
                f"disk is full, free some space: `df -h {self._parts.volumes.root}`.",
                remedy="",
            ) from error


@dataclass(frozen=True)
class MountKeeper:
    """The `Keeper` for a mount of the container with these labels."""

    store: KeptFiles
    labels: Mapping[str, str]
    mount: types.Mount

    def save(self, reason: KeptReason, root: int, paths: Sequence[bytes]) -> str:
        origin = origin_of(self.labels, self.mount.target, reason, volume=self.mount.source)
        return self.store.save(origin, root, [os.fsdecode(path) for path in paths])

    def open(self, kept_id: str) -> int:
        # The id comes from the merge state, which may have been restored from another volume's backup.
        if not any((kept.id, kept.origin.volume) == (kept_id, self.mount.source) for kept in self.store.all()):
            raise FileNotFoundError(kept_id)
        return os.open(self.store.files_of(kept_id), os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
