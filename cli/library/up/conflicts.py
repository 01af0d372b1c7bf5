"""Ask the nodes what a deploy would delete or replace in a project's folders, and record who wins each conflict.

A choice is stored with the volume, where the node's merge and later deploys find it.
"""

import asyncio
import os
from collections.abc import Awaitable, Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.stack_volumes import StackVolume, query_folder
from pyswarm.cli.library.projects.file_changes import describe_changes, still_present
from pyswarm.cli.library.projects.images import ImageStatus
from pyswarm.cli.library.projects.mounts import DeployedMounts, MountPlan
from pyswarm.cli.library.projects.summary import FileChanges
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1.runtime_pb2 import FolderConflict

NAMED_MAX: Final = 10
_NOTES: Final = {
    FolderConflict.UNDECIDED: "Yours is deployed, and the node keeps the program's",
    FolderConflict.LOCAL: "Yours is deployed, as chosen earlier, and the node keeps the program's",
    FolderConflict.CLUSTER: "The program's stays, as chosen earlier. To change that, edit it and add --prefer-local",
    FolderConflict.DATABASE: "It is a database in the volume, and is never replaced",
}


class Conflict(NamedTuple):
    """`path` is in the volume, and `name` is the same file in the project."""

    volume: StackVolume
    path: bytes
    name: str
    winner: "FolderConflict.Winner.ValueType"


class Preparation(NamedTuple):
    """What a node must know before it merges. The fields after `volume` are those of `FolderQuery`."""

    volume: StackVolume
    subpath: str
    manifest: bytes
    spared: Sequence[bytes]
    forgets_history: bool


class Conflicts(Struct, frozen=True):
    """`problems` are warnings about the folders that could not be checked."""

    files: Sequence[Conflict] = ()
    problems: Sequence[str] = ()
    changes: tuple[FileChanges, ...] = ()
    preparations: Sequence[Preparation] = ()

    @property
    def undecided(self) -> list[Conflict]:
        return [conflict for conflict in self.files if conflict.winner == FolderConflict.UNDECIDED]

    def choices(self, answers: Mapping[str, bool], *, prefers_local: bool | None) -> dict[str, bool]:
        """Return whether the local version wins, by name. A preference also replaces earlier choices."""
        names = (conflict.name for conflict in self.files if conflict.winner != FolderConflict.DATABASE)
        return dict(answers) if prefers_local is None else dict.fromkeys(names, prefers_local)

    def without(self, names: Collection[str]) -> "Conflicts":
        return Conflicts([conflict for conflict in self.files if conflict.name not in names], self.problems)

    def warnings(self, *, is_planned: bool = False) -> Iterator[str]:
        yield from self.problems
        notes = _NOTES | {FolderConflict.UNDECIDED: "`up` would ask which version to use"} if is_planned else _NOTES
        for winner, note in notes.items():
            if files := [conflict for conflict in self.files if conflict.winner == winner]:
                yield f"both you and a program have changed {conflict_names(files)}. {note}."


async def find_conflicts(
    client: ControlClient, stack: str, plan: MountPlan, deployed: DeployedMounts, builds: Mapping[str, ImageStatus]
) -> Conflicts:
    """Ask the nodes about the folders whose files are about to change."""
    files: list[Conflict] = []
    problems: list[str] = []
    changes: set[FileChanges] = set()
    preparations: list[Preparation] = []

    async def check(volume: StackVolume, subpath: str, source: str, image: ImageStatus, manifest: bytes) -> None:
        try:
            status = await query_folder(
                client, stack, volume, subpath=subpath, manifest=manifest, image=image.reference
            )
        except SwarmError as error:
            problems.append(
                f"failed to check {source} for files that a program has changed too: {error.message}. "
                "If there are any, yours are deployed, and the node keeps the program's."
            )
            return

        spared = still_present(image.build, subpath, status.deleted)
        changes.add(describe_changes(source, subpath, status, spared))
        if spared or status.is_rollback:
            preparations.append(Preparation(volume, subpath, manifest, sorted(spared), status.is_rollback))

        for item in status.conflicts:
            if item.path not in spared:
                relative_path = os.fsdecode(item.path).removeprefix(subpath).lstrip("/")
                files.append(Conflict(volume, item.path, f"{source}/{relative_path}".rstrip("/"), item.winner))

    checks: list[Awaitable[None]] = []
    for (name, subpath), merge in plan.merges.items():
        image = builds.get(merge.image)
        if image is None or image.folder is None:
            continue
        is_already_merged = set(deployed.merged.get((name, subpath), ())) == {image.reference}
        if not is_already_merged:
            volumes = [volume for volume in deployed.locations if volume.name == name]
            checks += [check(volume, subpath, merge.source, image, image.folder.manifest) for volume in volumes]
    await asyncio.gather(*checks)

    named = sorted(each for each in changes if each != FileChanges(each.source))
    return Conflicts(sorted(set(files)), problems, tuple(named), preparations)


async def record_choices(
    client: ControlClient, stack: str, conflicts: Sequence[Conflict], local_wins: Mapping[str, bool]
) -> None:
    """Raises SwarmError."""
    chosen = [conflict for conflict in conflicts if conflict.name in local_wins]
    for volume in dict.fromkeys(conflict.volume for conflict in chosen):
        paths = {conflict.path: local_wins[conflict.name] for conflict in chosen if conflict.volume == volume}
        local, cluster = ([path for path in paths if paths[path] is is_local] for is_local in (True, False))
        await query_folder(client, stack, volume, prefer_local=local, prefer_cluster=cluster)


async def prepare_merges(client: ControlClient, stack: str, conflicts: Conflicts) -> None:
    """Raises SwarmError."""
    for preparation in conflicts.preparations:
        await query_folder(client, stack, **preparation._asdict())


def conflict_names(conflicts: Sequence[Conflict]) -> str:
    names = list(dict.fromkeys(conflict.name for conflict in conflicts))
    return ", ".join(names[:NAMED_MAX]) + f" and {len(names) - NAMED_MAX} more" * (len(names) > NAMED_MAX)
