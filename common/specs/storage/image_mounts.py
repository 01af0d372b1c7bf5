"""Rules about image mounts and volume seeds that managers, agents and clients share (pure)."""

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL
from pyswarm.proto.model.objects import WrittenFiles
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, TaskSpec, map_containers, map_mounts, mounts_of
from pyswarm.proto.model.states import UpdateOrder

OWNER_LABEL: Final = "com.pyswarm.volume.owner"
OWNER_CONTAINER: Final = "container"
"""With this value of the label in a mount, an empty volume that belongs to root is given to the container's user."""

SEED_DIGEST_LABEL: Final = "com.pyswarm.volume.seed-digest"
"""A hash of the project's local files when a volume was first deployed. It would let a viewer test guesses of them."""

WRITTEN_PATHS_MAX: Final = 10
"""How many of a task's written files are reported by name."""

_DESCRIBED_PATHS_MAX: Final = 5


def has_writable_image_mount(task: TaskSpec) -> bool:
    return any(mount.writable for mount in mounts_of(task))


def merges_of(task: TaskSpec) -> dict[tuple[str, str], str]:
    """Return the images that a task merges into volumes, by volume and subpath."""
    return {(mount.source, mount.subpath): mount.merge_image for mount in mounts_of(task) if mount.merge_image}


def is_project_folder(mount: Mount) -> bool:
    """Whether a task's start may merge files into the mount, or undo a merge."""
    return bool(mount.merge_image or (mount.volume and AUTHOR_LABEL in mount.volume.labels))


def folders_without_image(task: TaskSpec) -> set[tuple[str, str]]:
    """Return the volumes and subpaths of the project's folders that a task mounts, but sends no files to."""
    return {(m.source, m.subpath) for m in mounts_of(task) if is_project_folder(m) and not m.merge_image}


def merged_folders(specs: Iterable[ServiceSpec]) -> set[tuple[str, str]]:
    return {key for spec in specs for key in merges_of(spec.task_template)}


def first_merges(*, old: Collection[ServiceSpec], new: Iterable[ServiceSpec]) -> set[tuple[str, str]]:
    """Return the folders that the old services mount, and to which only the new ones send files."""
    without_files = {key for spec in old for key in folders_without_image(spec.task_template)} - merged_folders(old)
    return without_files & merged_folders(new)


def with_converted_copies(spec: ServiceSpec, volumes: Iterable[Mount]) -> ServiceSpec:
    """Replace each writable image mount by that of `volumes` which merges the same files at the same target."""
    by_copy = {(mount.merge_image, mount.merge_path, mount.target): mount for mount in volumes if mount.merge_path}
    new = map_mounts(spec, lambda m: by_copy.get((m.source, f"/{m.subpath}", m.target), m) if m.writable else m)
    return spec if new == spec else replace(new, update_config=replace(new.update_config, order=UpdateOrder.STOP_FIRST))


def without_seeds(task: TaskSpec) -> TaskSpec:
    """Return the task without its volumes' seed images, which do not matter once the volumes exist."""

    def stripped(container: ContainerSpec) -> ContainerSpec:
        return replace(container, mounts=tuple(replace(mount, seed_image="") for mount in container.mounts))

    return map_containers(task, stripped) if any(mount.seed_image for mount in mounts_of(task)) else task


def service_without_seeds(spec: ServiceSpec) -> ServiceSpec:
    template = without_seeds(spec.task_template)
    return spec if template is spec.task_template else replace(spec, task_template=template)


def describe_written_files(files: WrittenFiles) -> str:
    """Return a list such as `/app/a, /app/b and 3 more`. The paths are not escaped."""
    paths = files.paths[:_DESCRIBED_PATHS_MAX]
    text = ", ".join(paths) + (f" and {files.count - len(paths)} more" if files.count > len(paths) else "")
    if not files.error:
        return text
    return f"{text}, and possibly others ({files.error})" if text else f"unknown files, if any ({files.error})"
