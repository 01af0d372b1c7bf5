"""List all that can be brought back: restore points, replaced volumes, snapshots, backups, and files of deploys.

The managers know what concerns whole volumes, and each node the files that it has saved.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.node_storage import query_nodes
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.view.table import SHORT_ID
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage import kept_files
from pyswarm.common.values.human import human_duration
from pyswarm.proto.errors import InvalidArgument, NotFound, SwarmError
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.reasons import known_reason
from pyswarm.proto.model.volumes import CopyState, ManagedVolume, PointMark, PointPurpose, VolumeCopy
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet

_FILE_ORIGINS: Final = {
    kept_files.CONFLICT: "a program's version, replaced by a deploy",
    kept_files.DISCARDED: "written into a mounted image",
    kept_files.ABANDONED: "written outside volumes",
    kept_files.TEMPORARY: "temporary files outside volumes",
    kept_files.DELETED: "deleted by a deploy",
    kept_files.SHIPPED: "untracked files of an earlier deploy",
}


class SavedVolume(Struct, frozen=True):
    """`id` is that of the copy, snapshot or backup, as `volume restore` takes it."""

    name: str
    node_id: str
    id: str


class SavedData(Struct, frozen=True, kw_only=True):
    """One thing that can be brought back. `expires_at` is 0 if it stays, and `size_bytes` if that is not known.

    A restore point has the `release` that has taken it. Files have a `service`, and all else has `volumes`.
    """

    id: str
    kind: Literal["restore point", "copy", "snapshot", "backup", "files"]
    stack: str
    content: str
    origin: str
    location: str
    saved_at: float
    expires_at: float = 0.0
    size_bytes: int = 0
    volumes: tuple[SavedVolume, ...] = ()
    release: int = 0
    service: str = ""

    def belongs_to(self, stack: str) -> bool:
        return self.stack == stack or any(volume.name.startswith(f"{stack}_") for volume in self.volumes)


class SavedDataList(NamedTuple):
    """`items` are newest first, and lack the files of the nodes in `failures`."""

    items: list[SavedData]
    failures: list[tuple[Node, SwarmError]]
    answered: int


async def list_saved_data(client: ControlClient, stack: str = "") -> SavedDataList:
    """Of a volume's backups, only the latest is listed. Raises SwarmError."""
    items = await _saved_volumes(client, with_backups=False)
    files = await _saved_files(client)
    items = [item for item in (*items, *files.items) if not stack or item.belongs_to(stack)]
    return files._replace(items=sorted(items, key=lambda item: -item.saved_at))


async def find_saved_data(client: ControlClient, id: str) -> SavedData:
    """`id` may be a prefix. Raises NotFound, InvalidArgument, SwarmError."""
    if not id:  # an unset shell variable must select nothing
        raise InvalidArgument("the ID is empty", remedy="`pyswarm data ls` lists them.")
    matching = [item for item in await _saved_volumes(client, with_backups=True) if item.id.startswith(id)]
    if len(matching) == 1 and len(id) >= SHORT_ID:
        return matching[0]

    files = await _saved_files(client)
    matching += (item for item in files.items if item.id.startswith(id))
    if len(matching) > 1:
        raise InvalidArgument(f'the ID "{id}" matches {len(matching)} entries', remedy="Give more of it.")
    if not matching:
        silent = ", ".join(node_name(node) for node, _ in files.failures)
        advice = f" It may be on a node that did not answer: {silent}." if silent else ""
        raise NotFound(f"no such saved data: {id}", remedy=f"`pyswarm data ls` lists what there is.{advice}")
    return matching[0]


async def _saved_volumes(client: ControlClient, *, with_backups: bool) -> list[SavedData]:
    reports = await VolumesClient(client).reports(with_backups=with_backups)
    return saved_volumes(report.volume for report in reports)


async def _saved_files(client: ControlClient) -> SavedDataList:
    nodes = {node.id: node for node in await client.nodes() if not node.description.runtime}
    reports, failures = await query_nodes(client.channel, list(nodes), kept_files=True)
    items = [saved_files(nodes[id], files) for id, report in reports.items() for files in report.kept_files.sets]
    return SavedDataList(items, [(nodes[id], error) for id, error in failures.items()], len(reports))


def saved_files(node: Node, files: KeptFileSet) -> SavedData:
    origin = _FILE_ORIGINS.get(files.reason, "replaced by a deploy")
    if files.run_seconds and files.reason in (kept_files.DISCARDED, kept_files.ABANDONED):
        origin += f" by a task that ran for {human_duration(files.run_seconds).lower()}"
    return SavedData(
        id=files.id,
        kind="files",
        stack=files.stack,
        content=f"{kept_files.describe_paths(files)} in {files.service}:{files.target}",
        origin=origin,
        location=node_name(node),
        saved_at=files.kept_at,
        expires_at=files.expires_at,
        size_bytes=files.size_bytes,
        service=files.service,
    )


def saved_volumes(volumes: Iterable[ManagedVolume]) -> list[SavedData]:
    """Parts with one id, such as those of a restore point, make one entry."""
    by_id: dict[str, SavedData] = {}
    for volume in sorted(volumes, key=lambda volume: volume.name):
        for part in _parts(volume):
            by_id[part.id] = _joined(by_id[part.id], part) if part.id in by_id else part
    return list(by_id.values())


def _parts(volume: ManagedVolume) -> Iterator[SavedData]:
    def part(id: str, location: str, saved_at: float, size_bytes: int = 0) -> SavedData:
        return SavedData(
            id=id,
            kind="copy",
            stack=volume.name.partition("_")[0] if "_" in volume.name else "",
            content=volume.name,
            origin="",
            location=location,
            saved_at=saved_at,
            size_bytes=size_bytes,
            volumes=(SavedVolume(volume.name, volume.node_id, id),),
        )

    for copy in volume.copies:
        if copy.state is not CopyState.DISCARDING:
            item = part(copy.id, copy.node_name or copy.node_id, copy.created_at, copy.size_bytes)
            yield from _as_marked(replace(item, origin=_copy_origin(copy), expires_at=copy.expires_at), copy.point)
    for snapshot in volume.cluster.snapshots if volume.cluster else ():
        item = part(snapshot.id, volume.node_name, snapshot.created_at)
        origin = "scheduled" if snapshot.is_scheduled else snapshot.label
        yield from _as_marked(replace(item, kind="snapshot", origin=origin), snapshot.point)
    for backup in volume.backups:
        yield replace(part(backup.id, backup.target, backup.created_at, backup.size_bytes), kind="backup")


def _as_marked(item: SavedData, mark: PointMark | None) -> Sequence[SavedData]:
    """What guards a conversion that is under way is not the user's to restore."""
    if mark is None:
        return (item,)
    item = replace(item, stack=mark.stack, expires_at=mark.expires_at)
    if mark.purpose == PointPurpose.RELEASE:
        origin = f"before release {mark.release}"
        return (replace(item, id=mark.id, kind="restore point", origin=origin, release=mark.release),)
    return (replace(item, origin="left by a failed conversion"),) if mark.purpose == PointPurpose.CONVERTED else ()


def _copy_origin(copy: VolumeCopy) -> str:
    origin = f"before the volume was {copy.reason}" if known_reason(copy.origin).code else copy.reason
    return ", ".join(filter(None, (origin, "may have writes that the volume lacks" * copy.is_diverged)))


def _joined(item: SavedData, part: SavedData) -> SavedData:
    volumes = (*item.volumes, *part.volumes)
    return replace(
        item,
        content=", ".join(dict.fromkeys(volume.name for volume in volumes)),
        location=", ".join(dict.fromkeys((*item.location.split(", "), part.location))),
        size_bytes=item.size_bytes + part.size_bytes,
        volumes=volumes,
    )
