"""Give the `VOLUME`s of a project's images names, so that they outlive their tasks as they do under Compose.

Each becomes an exclusive `local` volume of one replica, which the scheduler, moves and backups treat like any other.
A service whose images declare none gets no mount, and so stays free to move and to update start-first.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.node_storage import CONCURRENT_QUERIES
from pyswarm.cli.client.stack_volumes import image_volumes_on_nodes
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.projects.mounts.volume_names import replica_volume_name
from pyswarm.common.clients.stored_logins import StoredLogins
from pyswarm.common.dedicated_task import run_together
from pyswarm.common.printable import escape_message
from pyswarm.common.rules.windows import is_windows_path
from pyswarm.common.specs.image_volumes import uncovered_targets
from pyswarm.common.specs.volume_options import is_cluster_mount
from pyswarm.common.values.image_reference import parse_reference, pinned, without_digest
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec, VolumeSpec, container_images_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2

KEEP_KEY: Final = "x-keep-image-volumes"

_INDEX_DEPTH_MAX: Final = 4

DeclaredPaths = Mapping[str, Sequence[str]]
"""The paths of the `VOLUME`s, by image. An image that could not be inspected is missing."""


async def with_image_volumes(
    client: ControlClient,
    project: Project,
    specs: Sequence[ServiceSpec],
    deployed: Sequence[ServiceSpec],
    logins: Mapping[str, runtime_pb2.RegistryLogin],
) -> tuple[tuple[ServiceSpec, ...], tuple[str, ...]]:
    """Return the specs with a mount for each uncovered `VOLUME`, and warnings. The images must be built and pinned.

    `deployed` are the stack's current specs, and `logins` the caller's, by registry. Raises InvalidStackFile.
    """
    opted_out = _opted_out(project)
    services_by_image: dict[str, list[str]] = {}
    for spec in specs:
        for image in container_images_of(spec.task_template) if spec.name not in opted_out else ():
            services_by_image.setdefault(image, []).append(spec.name)
    declared: dict[str, Sequence[str]] = {}
    failures: dict[str, str] = {}

    async def inspect_each(images: Iterator[str]) -> None:
        for image in images:
            try:
                declared[image] = await _declared_paths(client, image, services_by_image[image], logins)
            except SwarmError as error:
                failures[without_digest(image)] = escape_message(error.message)

    pending = iter(services_by_image)
    await run_together(*(partial(inspect_each, pending) for _ in range(CONCURRENT_QUERIES)))
    current = {spec.name: spec for spec in deployed}
    result = tuple(
        spec if spec.name in opted_out else add_image_volumes(spec, declared, current.get(spec.name)) for spec in specs
    )
    warnings = [text for spec in result for text in _restart_warnings(spec, current.get(spec.name))]
    if failures:
        warnings.append(
            f"failed to look up the VOLUMEs of {', '.join(sorted(failures))}: {failures[min(failures)]}. Data in a "
            "VOLUME that has no named volume yet is deleted with its task. Run the command again before you store any, "
            "or list the path under `volumes:`."
        )
    return result, tuple(warnings)


def add_image_volumes(spec: ServiceSpec, declared: DeclaredPaths, deployed: ServiceSpec | None) -> ServiceSpec:
    """Return the spec with its images' volumes (pure). If an image is unknown, its container keeps those it has."""
    previous = {} if deployed is None else _containers(deployed)
    volume = VolumeSpec(labels={STACK_LABEL: spec.labels[STACK_LABEL]})

    def with_volumes(name: str, container: ContainerSpec) -> ContainerSpec:
        paths = declared.get(container.image)
        if paths is None:
            paths = _image_volume_targets(deployed, name) if deployed is not None and name in previous else ()
        targets = uncovered_targets(
            [path for path in paths if not is_windows_path(path)],
            mounted=[mount.target for mount in container.mounts],
            cluster_mounted=[mount.target for mount in container.mounts if is_cluster_mount(mount)],
        )
        mounts = [
            Mount(MountType.VOLUME, _volume_name(spec, name, path), path, volume=volume, exclusive=True)
            for path in targets
        ]
        return replace(container, mounts=(*container.mounts, *mounts))

    template = spec.task_template
    companions = tuple(
        replace(item, container_spec=with_volumes(item.name, item.container_spec)) for item in template.companions
    )
    template = replace(template, container_spec=with_volumes("", template.container_spec), companions=companions)
    return replace(spec, task_template=template)


def _volume_name(spec: ServiceSpec, container: str, target: str) -> str:
    return replica_volume_name(spec.name, container, target, is_per_node=spec.mode.is_per_node)


def _containers(spec: ServiceSpec) -> dict[str, ContainerSpec]:
    """Return a service's containers by name, which is "" for the main one."""
    template = spec.task_template
    return {"": template.container_spec} | {item.name: item.container_spec for item in template.companions}


def _image_volume_targets(spec: ServiceSpec, container: str) -> list[str]:
    mounts = _containers(spec)[container].mounts
    return [mount.target for mount in mounts if mount.source == _volume_name(spec, container, mount.target)]


def _restart_warnings(spec: ServiceSpec, deployed: ServiceSpec | None) -> Iterator[str]:
    """Warn about data that a deployed service has in an anonymous volume, which its next task does not get."""
    previous = {} if deployed is None or deployed.mode.is_job else _containers(deployed)
    for name, container in _containers(spec).items():
        if name in previous and without_digest(previous[name].image) == without_digest(container.image):
            named = {mount.target for mount in previous[name].mounts if mount.source}
            for target in sorted(set(_image_volume_targets(spec, name)) - named):
                yield (
                    f"service {spec.name}: the VOLUME {target} gets a named volume, which starts without the files "
                    f"that the running task has there. To save them first: `pyswarm service cp {spec.name}:{target} "
                    "DIRECTORY`."
                )


def _opted_out(project: Project) -> set[str]:
    services = Section(project.tree, "").section("services")
    keys = (key for key in services.table.entries if not services.section(key).flag(KEEP_KEY, default=True))
    return {stack_service_name(project.name, key) for key in keys}


async def _declared_paths(
    client: ControlClient, image: str, services: Sequence[str], logins: Mapping[str, runtime_pb2.RegistryLogin]
) -> Sequence[str]:
    """Ask the nodes first, so that an unchanged project needs no registry. Raises SwarmError."""
    if (paths := await image_volumes_on_nodes(client, image, services)) is not None:
        return paths
    reference = parse_reference(image)
    if not reference.digest:
        raise NotFound("neither a registry nor a node provided the image")
    leader, login = StoredLogins(client.channel), logins.get(reference.registry)
    for _ in range(_INDEX_DEPTH_MAX):
        remote = await leader.describe_on_leader(image, login, services=services)
        if remote.HasField("volumes"):
            return list(remote.volumes.paths)
        if not remote.manifest_digest:
            break
        image = pinned(without_digest(image), remote.manifest_digest)
    raise NotFound("the leader's runtime is too old, or the image has no usable manifest")
