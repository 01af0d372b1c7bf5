"""Give the `VOLUME`s of a project's images names, so that they outlive their tasks as they do under Compose.

Each becomes an exclusive `local` volume of one replica, which the scheduler, moves and backups treat like any other.
A service whose images declare none gets no mount, and so stays free to move and to update start-first.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.node_storage import CONCURRENT_QUERIES
from pyswarm.cli.client.stack_volumes import image_volumes_on_nodes
from pyswarm.cli.compose.project.model import Project
from pyswarm.cli.compose.project.shared_namespaces import container_name_of, sidecar_places
from pyswarm.cli.compose.trees import services_of
from pyswarm.cli.projects.mounts.model import MountKind, MountRow
from pyswarm.cli.projects.mounts.volume_names import replica_volume_name
from pyswarm.cli.projects.renewed_volumes import first_generation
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
from pyswarm.proto.model.spec import (
    ContainerSpec,
    Mount,
    ServiceSpec,
    VolumeSpec,
    container_names,
    containers_of,
    mounts_of,
)
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import runtime_pb2

KEEP_KEY: Final = "x-keep-image-volumes"

_INDEX_DEPTH_MAX: Final = 4

DeclaredPaths = Mapping[str, Sequence[str]]
"""The paths of the `VOLUME`s, by image. An image that could not be inspected is missing."""


class Origin(NamedTuple):
    """Where the Compose file defines a container: its service's full name, and "" or the name of its companion."""

    service: str
    companion: str = ""


class Origins(Struct, frozen=True):
    """Volumes are named after a container's origin, so that its data stays when it joins or leaves another's network.

    `joined` has the containers that `network_mode` combines, by the full name of the service that runs them and their
    name in it. `opted_out` are the full names of the services in the file that keep no image volumes.
    """

    joined: Mapping[tuple[str, str], Origin] = {}
    opted_out: Collection[str] = ()

    def containers(self, spec: ServiceSpec) -> list[tuple[Origin, ContainerSpec]]:
        """The order is that of `containers_of`."""
        template = spec.task_template
        origins = (
            self.joined.get((spec.name, name), Origin(spec.name, name if index else ""))
            for index, name in enumerate(container_names(template))
        )
        return list(zip(origins, containers_of(template), strict=True))


def container_origins(project: Project) -> Origins:
    """`project` is from before `with_compose_networking`. Raises InvalidStackFile."""
    services = services_of(project.tree)
    names = {key: stack_service_name(project.name, key) for key in services}
    joined = {}
    for key, place in sidecar_places(project).items():
        owner = names[place.service]
        joined[owner, place.container] = Origin(names[key])
        joined[owner, container_name_of(place.service)] = Origin(owner)
    return Origins(joined, {names[key] for key, entry in services.items() if not entry.flag(KEEP_KEY, default=True)})


async def with_image_volumes(
    client: ControlClient,
    origins: Origins,
    specs: Sequence[ServiceSpec],
    deployed: Sequence[ServiceSpec],
    logins: Mapping[str, runtime_pb2.RegistryLogin],
) -> tuple[tuple[ServiceSpec, ...], tuple[str, ...]]:
    """Return the specs with a mount for each uncovered `VOLUME`, and warnings. The images must be built and pinned.

    `deployed` are the stack's current specs, and `logins` the caller's, by registry.
    """
    services_by_image: dict[str, list[str]] = {}
    for spec in specs:
        for origin, container in origins.containers(spec):
            if origin.service not in origins.opted_out:
                services_by_image.setdefault(container.image, []).append(spec.name)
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
    result = tuple(add_image_volumes(spec, declared, current.get(spec.name), origins) for spec in specs)
    warnings = [text for spec in result for text in _restart_warnings(spec, current.get(spec.name), origins)]
    if failures:
        warnings.append(
            f"failed to look up the VOLUMEs of {', '.join(sorted(failures))}: {failures[min(failures)]}. Data in a "
            "VOLUME that has no named volume yet is deleted with its task. Run the command again before you store any, "
            "or list the path under `volumes:`."
        )
    return result, tuple(warnings)


def add_image_volumes(
    spec: ServiceSpec, declared: DeclaredPaths, deployed: ServiceSpec | None, origins: Origins
) -> ServiceSpec:
    """Return the spec with its images' volumes (pure). If an image is unknown, its container keeps those it has."""
    volume = VolumeSpec(labels={STACK_LABEL: spec.labels[STACK_LABEL]})

    def with_volumes(origin: Origin, container: ContainerSpec) -> ContainerSpec:
        if origin.service in origins.opted_out:
            return container
        paths = declared.get(container.image)
        if paths is None:
            paths = () if deployed is None else _image_volume_targets(deployed, origin)
        targets = uncovered_targets(
            [path for path in paths if not is_windows_path(path)],
            mounted=[mount.target for mount in container.mounts],
            cluster_mounted=[mount.target for mount in container.mounts if is_cluster_mount(mount)],
        )
        mounts = [
            Mount(MountType.VOLUME, _volume_name(spec, origin, path), path, volume=volume, exclusive=True)
            for path in targets
        ]
        return replace(container, mounts=(*container.mounts, *mounts))

    main, *others = (with_volumes(origin, container) for origin, container in origins.containers(spec))
    template = spec.task_template
    companions = (replace(item, container_spec=other) for item, other in zip(template.companions, others, strict=True))
    return replace(spec, task_template=replace(template, container_spec=main, companions=tuple(companions)))


def image_volume_rows(spec: ServiceSpec, origins: Origins) -> Iterator[MountRow]:
    """Yield a row of the plan for each volume that is named like those of `add_image_volumes` (pure)."""
    for origin, _ in origins.containers(spec):
        key = origin.service.removeprefix(f"{spec.labels[STACK_LABEL]}_")
        for target in _image_volume_targets(spec, origin):
            yield MountRow(key, "", target, MountKind.DATA, "a VOLUME of its image", _volume_name(spec, origin, target))


def replica_volumes(spec: ServiceSpec, origins: Origins) -> list[str]:
    """Return the first names of the volumes that stand for the spec's anonymous volumes and `VOLUME`s (pure)."""
    return [row.name for row in image_volume_rows(spec, origins)]


def _volume_name(spec: ServiceSpec, origin: Origin, target: str) -> str:
    return replica_volume_name(origin.service, origin.companion, target, is_per_node=spec.mode.is_per_node)


def _image_volume_targets(spec: ServiceSpec, origin: Origin) -> list[str]:
    mounts = mounts_of(spec.task_template)
    return [
        mount.target for mount in mounts if first_generation(mount.source) == _volume_name(spec, origin, mount.target)
    ]


def _restart_warnings(spec: ServiceSpec, deployed: ServiceSpec | None, origins: Origins) -> Iterator[str]:
    """Warn about data that a deployed service has in an anonymous volume, which its next task does not get."""
    previous = {} if deployed is None or deployed.mode.is_job else dict(origins.containers(deployed))
    for origin, container in origins.containers(spec):
        if origin in previous and without_digest(previous[origin].image) == without_digest(container.image):
            named = {mount.target for mount in previous[origin].mounts if mount.source}
            for target in sorted(set(_image_volume_targets(spec, origin)) - named):
                yield (
                    f"service {spec.name}: the VOLUME {target} gets a named volume, which starts without the files "
                    f"that the running task has there. To save them first: `pyswarm service cp {spec.name}:{target} "
                    "DIRECTORY`."
                )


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
