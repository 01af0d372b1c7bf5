"""Notice where a folder that Compose would share is split in two (no I/O).

A folder's volume is named after the stack and the path from the Compose file, so moving either file or folder gives
a new volume.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import PurePath
from typing import NamedTuple

from pyswarm.cli.compose.conventions.names import normalized_name
from pyswarm.cli.library.projects.mounts.paths import display_path
from pyswarm.cli.library.projects.volume_names import data_volume_name, path_of_volume
from pyswarm.common.rules.storage.folder_volumes import is_folder_volume
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import MountType


class MovedFolder(NamedTuple):
    """`path` would get a new volume, while its data is probably in `old_volume` of `old_stack`."""

    path: str
    old_stack: str
    old_volume: str

    def __str__(self) -> str:
        old_path = _path_of(self.old_stack, self.old_volume)
        return (
            f"{self.path} would get a new volume, without what programs wrote into {old_path} of stack "
            f"{self.old_stack}; that stays in the volume {self.old_volume}"
        )


def moved_folders(
    stack: str,
    specs: Sequence[ServiceSpec],
    deployed: Mapping[str, ServiceSpec],
    *,
    existing: Collection[str],
    planned: Collection[str],
) -> list[MovedFolder]:
    """Pair new volumes with those that they replace: by a service's mount target, or by the end of the path.

    `existing` are the stack's volumes, and `planned` those that the Compose file mounts now.
    """
    if any(_path_of(stack, name).endswith("..") for name in planned if name not in existing):
        planned = ()  # the earlier volumes seem to lie inside `..`, and so are still mounted, but at other targets
    abandoned = sorted(name for name in existing if is_folder_volume(name, stack=stack) and name not in planned)
    moves = []
    for spec in specs:
        previous = _folders_of(stack, deployed[spec.name]) if spec.name in deployed else {}
        for target, name in _folders_of(stack, spec).items():
            path = _path_of(stack, name)
            for old in () if name in existing else abandoned:
                if old == previous.get(target) or _may_be_same(_path_of(stack, old), path):
                    moves.append(MovedFolder(path, stack, old))
    return list(dict.fromkeys(moves))


def folders_of_parents(stack: str, directory: PurePath, volumes: Collection[str]) -> Iterator[MovedFolder]:
    """Yield the volume that each `../PATH` has if a Compose file in that parent directory was deployed.

    A project without `name:` is named after its directory, and so becomes another stack when its file moves.
    """
    for path, is_file in filter(None, (path_of_volume(stack, name) for name in sorted(volumes))):
        parts = path.split("/")
        depth = parts.count("..")
        if 0 < depth <= len(directory.parents) and (parent := normalized_name(directory.parents[depth - 1].name)):
            yield MovedFolder(path, parent, data_volume_name(parent, "/".join(parts[depth:]) or ".", is_file=is_file))


def unshared_folders(
    stack: str, writers: Sequence[ServiceSpec], specs: Sequence[ServiceSpec], deployed: Mapping[str, ServiceSpec]
) -> Iterator[str]:
    """Yield a warning for each deployed service that has a shipped copy of a folder that `writers` write.

    `specs` are the services that the command leaves alone, as the Compose file has them now.
    """
    written = {mount.source for spec in writers for mount in mounts_of(spec.task_template) if not mount.read_only}
    for spec in (spec for spec in specs if spec.name in deployed):
        folders = _folders_of(stack, spec)
        for mount in mounts_of(deployed[spec.name].task_template):
            if mount.type is MountType.IMAGE and folders.get(mount.target) in written:
                yield (
                    f"service {spec.name} has its own copy of {mount.target}, and does not see what is written into "
                    f"{_path_of(stack, folders[mount.target])} until you run `pyswarm up`"
                )


def _folders_of(stack: str, spec: ServiceSpec) -> dict[str, str]:
    """Return the volumes of a service's folders, by mount target."""
    mounts = (mount for mount in mounts_of(spec.task_template) if mount.type is MountType.VOLUME)
    return {mount.target: mount.source for mount in mounts if is_folder_volume(mount.source, stack=stack)}


def _path_of(stack: str, volume: str) -> str:
    """The name of a long or unusual path's volume has only its last words."""
    path = path_of_volume(stack, volume)
    return display_path(path[0]) if path else f".../{volume.rpartition('.')[2]}"


def _may_be_same(*paths: str) -> bool:
    """Whether two paths could lead to one folder from different directories, as ./data, ../data and ./app/data."""
    shorter, longer = sorted(([part for part in path.split("/") if part.strip(".")] for path in paths), key=len)
    return longer[-len(shorter) :] == shorter
