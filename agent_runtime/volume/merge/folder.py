"""Merge files into one volume, so that an interruption at any point loses nothing. Blocking.

    <volumes>/<name>/merge-state     a `MergeState`
                     merge-staging/  the new files, until each is renamed into place

The state first lists the changes as pending. A later merge, of whichever image, thereby tells the files that this one
has written from a program's. The caller keeps containers from writing meanwhile.
"""

import os
import stat
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from pyswarm.agent_runtime.kernel.descriptors import close_with, closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.syscalls import syncfs
from pyswarm.agent_runtime.kernel.trees import remove_partial
from pyswarm.agent_runtime.volume import DATA, MERGE_STATE
from pyswarm.agent_runtime.volume.kept.records import KeptReason
from pyswarm.agent_runtime.volume.merge import files, plan
from pyswarm.agent_runtime.volume.merge.plan import Conflict, Deploy, Files, MergePlan, MergeState, Observe, Observed
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.specs.folder_manifest import (
    AUTHOR,
    FileVersion,
    Manifest,
    Origin,
    with_author,
)

log = get_logger(__name__)

_STAGING: Final = "merge-staging"
_SINGLE_SYNCS_MAX: Final = 32
"""Up to this many files are synced one by one: syncing the file system also waits for other containers' writes."""

Keep = Callable[[KeptReason, int, Sequence[bytes]], object]
"""Saves these paths beneath a directory, durably, before they are removed."""


@dataclass(frozen=True)
class Folder:
    """`directory` is the volume's. In the methods, `top` is a mount's subpath. All raise OSError."""

    directory: Path

    def read_state(self) -> MergeState:
        try:
            return msgspec.msgpack.decode((self.directory / MERGE_STATE).read_bytes(), type=MergeState)
        except FileNotFoundError:
            return MergeState()
        except msgspec.DecodeError as error:
            # Without a state, every file that differs is a conflict, and so is kept.
            log.error("ignoring a volume's damaged merge state", volume=self.directory.name, error=error)
            return MergeState()

    def write_state(self, state: MergeState) -> None:
        atomic_write(self.directory / MERGE_STATE, msgspec.msgpack.encode(state), sync=Sync.FULL)

    def conflicts(self, top: bytes, manifest: Manifest) -> Mapping[bytes, Conflict]:
        """Return the conflicts that a merge would have now."""
        with directory_descriptor(self.directory / DATA) as root:
            state = self._settled_state(root)
            new = plan.updated_files(state, top, manifest, float("inf"))
            return plan.plan_merge(state.files, new, _observer(root, state.files, new), state.program_wins).conflicts

    def merge(
        self, image: int, manifest: Manifest, top: bytes, deploy: Deploy, *, author: tuple[int, int], keep: Keep
    ) -> MergePlan:
        keep = partial(_keep_as_mounted, keep, top)
        with directory_descriptor(self.directory / DATA) as root:
            state = self._settled_state(root)
            old, new = state.files, plan.updated_files(state, top, manifest, deploy.since)
            observe = _observer(root, old, new)
            changes = plan.plan_merge(old, new, observe, state.program_wins)
            # The folder may have been given to its container's user, who must be able to write new files too.
            if top in old and old[top].uid == new[top].uid == AUTHOR and (folder := observe(top)) is not None:
                author = folder.version.uid, folder.version.gid
            versions = {
                path: _styled(version, old.get(path), observe(path), author)
                for path, version in {**changes.writes, **changes.restyled}.items()
            }
            deleted = [path for path in changes.removals if old[path].origin is Origin.UNVERSIONED]
            if deleted := [path for path in deleted if not old[path].is_directory and path not in changes.conflicts]:
                keep(KeptReason.DELETED, root, deleted)
            pending = {path: new.get(path) for path in (*changes.removals, *versions)}
            self.write_state(replace(plan.with_deploy(state, top, None), pending=pending))
            self._apply(root, changes, versions, _Source(image, manifest.top, top), keep)
            self.write_state(replace(plan.with_deploy(state, top, deploy), files=new))
        return changes

    def carry_over(self, view: int, view_top: bytes, paths: Sequence[bytes], top: bytes, keep: Keep) -> bool:
        """Repeat in the volume what a container did to these paths of its private copy, which is at `view_top` in
        `view`. Return False, and change nothing, if another container has changed one of them in the volume.
        """
        with directory_descriptor(self.directory / DATA) as root:
            old = self._settled_state(root).files
            new = dict(old)
            for path in paths:
                target, written = _moved(path, view_top, top), files.observe(view, path)
                new.pop(target, None)
                if written is not None and written.version.is_mergeable:
                    new[target] = written.version
            read = _observer(root, old, new)

            def observe(path: bytes) -> Observed | None:
                return (observed := read(path)) and Observed(observed.version)  # a database moves with its journal

            changes = plan.plan_merge(old, new, observe, {})
            if not changes.conflicts:
                versions = {**changes.writes, **changes.restyled}
                versions = {path: with_author(version, (0, 0)) for path, version in versions.items()}
                self._apply(root, changes, versions, _Source(view, view_top, top), keep)
            return not changes.conflicts

    def _settled_state(self, root: int) -> MergeState:
        state = self.read_state()
        return plan.settled(state, partial(files.observe, root)) if state.pending else state

    def _apply(self, root: int, changes: MergePlan, versions: Files, source: "_Source", keep: Keep) -> None:
        staged = {path: b"%d" % number for number, path in enumerate(changes.writes)}
        with ExitStack() as cleanup:
            remove_partial(self.directory / _STAGING)
            (self.directory / _STAGING).mkdir(mode=0o700)
            cleanup.callback(remove_partial, self.directory / _STAGING)
            staging = close_with(cleanup, os.open(self.directory / _STAGING, os.O_RDONLY | os.O_DIRECTORY))
            for path, name in staged.items():
                files.create_copy(source.root, source.path_of(path), versions[path], into=staging, name=name)
                files.set_style(staging, name, versions[path])
            # After a power failure, a file that was renamed first could be empty, and pass for a program's.
            _sync(staging, [name for path, name in staged.items() if stat.S_ISREG(versions[path].mode)])
            if changes.overwritten:
                keep(KeptReason.CONFLICT, root, changes.overwritten)
            for path in changes.removals:
                files.remove(root, path)
            for path, name in staged.items():
                _move_into_place(staging, name, root, path)
            for path in changes.restyled:
                files.set_style(root, path, versions[path])
            parents = {path.rpartition(b"/")[0] for path in (*staged, *changes.removals, *changes.restyled)}
            _sync(root, [path for path in parents if _is_directory(root, path)])


@dataclass(frozen=True)
class _Source:
    """The files for the mount at `volume_top` are at `top` beneath the directory `root`."""

    root: int
    top: bytes
    volume_top: bytes

    def path_of(self, path: bytes) -> bytes:
        return _moved(path, self.volume_top, self.top)


def _keep_as_mounted(keep: Keep, top: bytes, reason: KeptReason, root: int, paths: Sequence[bytes]) -> None:
    """Name kept files as the container sees them below its mount, which is where the user puts them back."""
    base = top if all(path.startswith(top + b"/") for path in paths) else b""
    with closing_descriptor(files.open_beneath(root, base, os.O_RDONLY | os.O_DIRECTORY)) as directory:
        keep(reason, directory, [_moved(path, base, b"") for path in paths])


def _moved(path: bytes, old_top: bytes, new_top: bytes) -> bytes:
    return plan.joined(new_top, path.removeprefix(old_top).lstrip(b"/"))


def _observer(root: int, old: Files, new: Files) -> Observe:
    @cache
    def observe(path: bytes) -> Observed | None:
        observed = files.observe(root, path, [known[path].size_bytes for known in (old, new) if path in known])
        if observed is None or not observed.version.is_directory or path not in new or new[path].is_directory:
            return observed
        contents = {inner: observe(inner) for inner in files.paths_below(root, path) if inner != path}
        return plan.with_contents(observed, contents, old)

    return observe


def _styled(new: FileVersion, old: FileVersion | None, actual: Observed | None, author: tuple[int, int]) -> FileVersion:
    """Return a version with actual ids. The owner and mode stay as they are unless the author has changed them."""
    styled = with_author(new, author)
    if old is None or actual is None or stat.S_IFMT(actual.version.mode) != stat.S_IFMT(new.mode):
        return styled
    return replace(
        new,
        mode=actual.version.mode if old.mode == new.mode else new.mode,
        uid=actual.version.uid if old.uid == new.uid else styled.uid,
        gid=actual.version.gid if old.gid == new.gid else styled.gid,
    )


def _is_directory(root: int, path: bytes) -> bool:
    observed = files.observe(root, path, ())
    return observed is not None and observed.version.is_directory


def _move_into_place(staging: int, name: bytes, root: int, path: bytes) -> None:
    with files.parent_of(root, path) as (directory, target):
        try:
            os.rename(name, target, src_dir_fd=staging, dst_dir_fd=directory)
        except (IsADirectoryError, NotADirectoryError):
            os.rename(target, name + b".replaced", src_dir_fd=directory, dst_dir_fd=staging)
            os.rename(name, target, src_dir_fd=staging, dst_dir_fd=directory)


def _sync(root: int, paths: Sequence[bytes]) -> None:
    if len(paths) > _SINGLE_SYNCS_MAX:
        syncfs(root)
        return
    for path in paths:
        with closing_descriptor(files.open_beneath(root, path, os.O_RDONLY | os.O_NONBLOCK)) as file:
            os.fsync(file)
