"""Find the untracked files of shipped folders that a deploy would replace or delete. conflicts.py has merged ones."""

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath

from pyswarm.cli.client.control import CALL_TIMEOUT_SECONDS, ControlClient
from pyswarm.cli.library.projects.images import ImageStatus
from pyswarm.cli.library.projects.selection import build_name_of
from pyswarm.cli.library.projects.summary import FileChanges
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import node_storage_pb2 as pb


async def find_shipped_changes(
    client: ControlClient,
    specs: Sequence[ServiceSpec],
    deployed: Mapping[str, ServiceSpec],
    builds: Mapping[str, ImageStatus],
) -> tuple[FileChanges, ...]:
    """Raises SwarmError, OSError."""
    replaced = [
        (old, Path(status.build.context, new.subpath))
        for spec in specs
        if spec.name in deployed
        for new in _image_mounts(spec)
        for old in _image_mounts(deployed[spec.name])
        if old.target == new.target and (status := builds.get(build_name_of(new.source)))
        if status.reference != old.source
    ]
    images = sorted({old.source for old, _ in replaced})
    answers = await asyncio.gather(*(_untracked_files(client, image) for image in images))
    files = dict(zip(images, answers, strict=True))
    changes = {_compare(old.subpath, local, files[old.source]) for old, local in replaced}
    return tuple(sorted(each for each in changes if each.deleted or each.replaced))


def _image_mounts(spec: ServiceSpec) -> list[Mount]:
    return [mount for mount in mounts_of(spec.task_template) if mount.type is MountType.IMAGE]


async def _untracked_files(client: ControlClient, image: str) -> dict[str, str]:
    stub, request = service_stub(client.channel, pb, "StackVolumes"), pb.GetImageVolumesRequest(reference=image)
    return dict((await stub.GetImageVolumes(request, timeout=CALL_TIMEOUT_SECONDS)).untracked_files)


def _compare(subpath: str, local: Path, hashes: Mapping[str, str]) -> FileChanges:
    """The deployed image has at `subpath` what `local` is about to replace."""
    deleted, replaced = [], []
    for name, expected in sorted(hashes.items()):
        if not (path := PurePosixPath(name)).is_relative_to(subpath) or ".." in path.parts:
            continue
        if not (file := local / path.relative_to(subpath)).is_file():
            deleted.append(name)
        elif hashlib.sha256(file.read_bytes()).hexdigest() != expected:
            replaced.append(name)
    return FileChanges(f"./{subpath}".rstrip("/"), deleted=tuple(deleted), replaced=tuple(replaced))
