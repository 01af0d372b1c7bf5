"""Merge files into one volume, so that an interruption at any point loses nothing. Blocking.

    <volumes>/<name>/merge-state     a `MergeState`
                     merge-staging/  the new files, until each is renamed into place

The state first lists the changes as pending. A later merge, of whichever image, thereby tells the files that this one
has written from a program's. The caller keeps containers from writing meanwhile.

Only `Folder._apply` removes or replaces files, and it keeps each of them first.
"""

import os
import stat
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from pyswarm.agent_runtime.kernel.descriptors import close_with, closing_descriptor, directory_descriptor
from pyswarm.agent_runtime.kernel.files.trees import remove_partial
from pyswarm.agent_runtime.volume import DATA, MERGE_STATE
from pyswarm.agent_runtime.volume.kept.records import KeptReason
from pyswarm.agent_runtime.volume.kept.store import sync_paths
from pyswarm.agent_runtime.volume.merge import files, losses, plan, undo
from pyswarm.agent_runtime.volume.merge.plan import (
    Conflict,
    Deploy,
    Files,
    KeptFile,
    MergePlan,
    MergeState,
    Observe,
    Observed,
)
from pyswarm.common.atomic_file import Sync, atomic_write
from pyswarm.common.log import get_logger
from pyswarm.common.specs.storage.folder_manifest import (
    AUTHOR,
    FileVersion,
    Manifest,
    with_author,
)

log = get_logger(__name__)

_STAGING: Final = "merge-staging"
_NO_DESCRIPTOR: Final = -1


class Keeper(Protocol):
    """The kept files of one volume."""

    def save(self, reason: KeptReason, root: int, paths: Sequence[bytes]) -> str:
        """Copy these paths beneath a directory, durably, and return the set's id."""

    def open(self, kept_id: str) -> int:
        """Open a set's directory. Raises FileNotFoundError if it was removed, or is on another node."""


class Preview(NamedTuple):
    """`deleted` includes conflicts. `replaced` leaves them out, and also edits of the files that git tracks."""

    conflicts: Mapping[bytes, Conflict]
    deleted: Sequence[bytes]
    replaced: Sequence[bytes]


class _Source(NamedTuple):
    """A path beneath the directory `root`."""

    root: int
    path: bytes


@dataclass(frozen=True)
class _Merge:
    """`changes` lead from the state's files to the `wanted` ones in the mount at `top` of the volume `root`."""

    root: int
    top: bytes
    state: MergeState
    wanted: Files
    observe: Observe
    changes: MergePlan

    def actual(self, path: bytes) -> FileVersion | None:
        return observed.version if (observed := self.observe(path)) else None

    @cached_property
    def lost(self) -> Files:
        """All that the changes remove or replace, including the contents of a directory that becomes a file."""
        written = filter(self.observe, self.changes.writes)
        paths = (*self.changes.removals, *(inner for path in written for inner in files.paths_below(self.root, path)))
        return {path: version for path in sorted(paths) if (version := self.actual(path))}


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

    def preview(self, top: bytes, manifest: Manifest, state: MergeState) -> Preview:
        """Return what a new deploy would do now. `state` is the stored one."""
        with directory_descriptor(self.directory / DATA) as root:
            state = _settled(state, root)
            new = plan.updated_files(state, top, manifest, float("inf"))
            merge = _plan(root, top, state, new)
            lost = {path: version for path, version in merge.lost.items() if not version.is_directory}
        reasons = {path: losses.reason_for(path, version, state, new) for path, version in lost.items()}
        return Preview(
            merge.changes.conflicts,
            deleted=[path for path in lost if path not in new or new[path].is_directory],
            replaced=[path for path in lost if reasons[path] is KeptReason.REPLACED],
        )

    def merge(
        self, image: int, manifest: Manifest, top: bytes, deploy: Deploy, *, author: tuple[int, int], keeper: Keeper
    ) -> MergePlan:
        with directory_descriptor(self.directory / DATA) as root, ExitStack() as cleanup:
            state = _settled(self.read_state(), root)
            undone = undo.undone_files(state, top, manifest, deploy)
            rewound = undo.rewound(state, undone)
            new = plan.updated_files(rewound, top, manifest, deploy.since) if deploy.image else rewound.files
            sources, kept = _open_kept(keeper, undone, cleanup)
            wanted = undo.wanted_files(
                state.files, new, undone, kept=kept, shipped=lambda path: _moved(path, top, b"") in manifest.files
            )
            merge = _plan(root, top, state, wanted)
            versions = _styled_files(merge, undone, author)

            def source_of(path: bytes) -> _Source:
                return sources.get(path) or _Source(image, _moved(path, top, manifest.top))

            def record(saved: Mapping[bytes, KeptFile]) -> None:
                nonlocal state
                state = undo.with_merge(state, top, deploy, _previous_files(merge, versions, saved, undone))
                pending = {path: wanted.get(path) for path in (*merge.changes.removals, *versions)}
                self.write_state(replace(plan.with_deploy(state, top, None), pending=pending))

            self._apply(merge, versions, source_of, keeper, before_changes=record)
        adopted = state.adopted.difference(merge.changes.writes).union(merge.changes.adopted).difference(undone)
        adopted |= {path for path, previous in undone.items() if previous.was_adopted}
        state = plan.with_deploy(undo.without_undone(state, top, deploy, undone), top, deploy)
        umask = manifest.umask if not state.files or state.umask == manifest.umask else None
        self.write_state(replace(state, files=new, adopted=frozenset(adopted & new.keys()), umask=umask))
        return merge.changes

    def undo_first_merge(self, top: bytes, *, author: tuple[int, int], keeper: Keeper) -> MergePlan:
        """Return to the time when the mount had no image. All that this writes comes from kept files."""
        deploy = undo.deploy_without_image(self.read_state(), top)
        return self.merge(_NO_DESCRIPTOR, Manifest({}), top, deploy, author=author, keeper=keeper)

    def carry_over(self, view: int, view_top: bytes, paths: Sequence[bytes], top: bytes, keeper: Keeper) -> bool:
        """Repeat in the volume what a container did to these paths of its private copy, which is at `view_top` in
        `view`. Return False, and change nothing, if another container has changed one of them in the volume.
        """
        with directory_descriptor(self.directory / DATA) as root:
            state = _settled(self.read_state(), root)
            old, new = state.files, dict(state.files)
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
                merge = _Merge(root, top, state, new, observe, changes)
                self._apply(merge, versions, lambda path: _Source(view, _moved(path, top, view_top)), keeper)
            return not changes.conflicts

    def _apply(
        self,
        merge: _Merge,
        versions: Files,
        source_of: Callable[[bytes], _Source],
        keeper: Keeper,
        *,
        before_changes: Callable[[Mapping[bytes, KeptFile]], None] = lambda _: None,
    ) -> None:
        """`versions` are the files to write or restyle. All that needs disk space happens before the first change."""
        root, changes = merge.root, merge.changes
        staged = {path: b"%d" % number for number, path in enumerate(changes.writes)}
        with ExitStack() as cleanup:
            remove_partial(self.directory / _STAGING)
            (self.directory / _STAGING).mkdir(mode=0o700)
            cleanup.callback(remove_partial, self.directory / _STAGING)
            staging = close_with(cleanup, os.open(self.directory / _STAGING, os.O_RDONLY | os.O_DIRECTORY))
            for path, name in staged.items():
                files.create_copy(*source_of(path), versions[path], into=staging, name=name)
                files.set_style(staging, name, versions[path])
            # After a power failure, a file that was renamed first could be empty, and pass for a program's.
            sync_paths(staging, [name for path, name in staged.items() if stat.S_ISREG(versions[path].mode)])
            before_changes(_keep(merge, keeper))
            for path in changes.removals:
                files.remove(root, path)
            for path, name in staged.items():
                _move_into_place(staging, name, root, path)
            for path in versions.keys() - staged.keys():
                files.set_style(root, path, versions[path])
            parents = {path.rpartition(b"/")[0] for path in (*versions, *changes.removals)}
            sync_paths(root, [path for path in parents if _is_directory(root, path)])


def _settled(state: MergeState, root: int) -> MergeState:
    return plan.settled(state, partial(files.observe, root)) if state.pending else state


def _plan(root: int, top: bytes, state: MergeState, wanted: Files) -> _Merge:
    observe = _observer(root, state.files, wanted)
    return _Merge(root, top, state, wanted, observe, plan.plan_merge(state.files, wanted, observe, state.program_wins))


def _keep(merge: _Merge, keeper: Keeper) -> dict[bytes, KeptFile]:
    """Name kept files as the container sees them below its mount, which is where the user puts them back."""
    saved: dict[bytes, KeptFile] = {}
    for reason, paths in losses.sets_to_keep(merge.lost, merge.state, merge.wanted).items():
        base = merge.top if all(path.startswith(merge.top + b"/") for path in paths) else b""
        names = {path: _moved(path, base, b"") for path in paths}
        with closing_descriptor(files.open_beneath(merge.root, base, os.O_RDONLY | os.O_DIRECTORY)) as directory:
            kept_id = keeper.save(reason, directory, list(names.values()))
        saved |= {path: KeptFile(kept_id, name) for path, name in names.items()}
    return saved


def _open_kept(keeper: Keeper, undone: undo.Undone, cleanup: ExitStack) -> tuple[dict[bytes, _Source], Files]:
    """Return the places and versions of the earlier files that are still kept."""
    kept = {path: previous.kept for path, previous in undone.items() if previous.kept}
    roots = {}
    for kept_id in {file.kept_id for file in kept.values()}:
        try:
            roots[kept_id] = close_with(cleanup, keeper.open(kept_id))
        except FileNotFoundError:
            log.warning("a rollback cannot restore saved files that this node does not have", id=kept_id)
    sources, versions = {}, {}
    for path, (kept_id, name) in kept.items():
        if kept_id in roots and (observed := files.observe(roots[kept_id], name)) and observed.version.is_mergeable:
            sources[path], versions[path] = _Source(roots[kept_id], name), observed.version
    return sources, versions


def _previous_files(
    merge: _Merge, versions: Files, saved: Mapping[bytes, KeptFile], undone: undo.Undone
) -> dict[bytes, plan.PreviousFile]:
    replaced, previous = {*merge.lost, *merge.changes.writes}, {}
    for path in replaced.union(plan.changed_paths(merge.state.files, merge.wanted)).difference(undone):
        actual, is_replaced = merge.actual(path), path in replaced
        result = versions.get(path, None if is_replaced else actual)
        file = undo.previous_file(merge.state, path, actual=actual, result=result, is_replaced=is_replaced)
        previous[path] = replace(file, kept=saved.get(path))
    return previous


def _styled_files(merge: _Merge, undone: undo.Undone, author: tuple[int, int]) -> Files:
    """Return the files to write or restyle, with their actual owners and modes."""
    old, top = merge.state.files, merge.top
    # The folder may have been given to its container's user, who must be able to write new files too.
    is_authors = all(known[top].uid == AUTHOR for known in (old, merge.wanted) if top in known)
    if is_authors and (folder := merge.actual(top)) and (top in old or folder.uid != 0):
        author = folder.uid, folder.gid
    changed = {**merge.changes.writes, **merge.changes.restyled}
    versions = {path: _styled(new, old.get(path), merge.actual(path), author) for path, new in changed.items()}
    for path, previous in undone.items():
        version = versions.get(path) or (None if path in merge.lost else merge.actual(path))
        if version and previous.style and plan.is_same_type(version, previous.style):
            versions[path] = plan.with_style(version, previous.style)
    return versions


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


def _styled(
    new: FileVersion, old: FileVersion | None, actual: FileVersion | None, author: tuple[int, int]
) -> FileVersion:
    """Return a version with actual ids. The owner and mode stay as they are unless the author has changed them."""
    styled = with_author(new, author)
    if old is None or actual is None or not plan.is_same_type(actual, new):
        return styled
    return replace(
        new,
        mode=plan.merged_mode(old=old.mode, new=new.mode, actual=actual.mode),
        uid=actual.uid if old.uid == new.uid else styled.uid,
        gid=actual.gid if old.gid == new.gid else styled.gid,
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
