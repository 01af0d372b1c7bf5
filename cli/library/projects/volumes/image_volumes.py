"""Give the `VOLUME`s of a project's images names, so that they outlive their tasks as they do under Compose.

Each becomes an exclusive `local` volume of one replica, which the scheduler, moves and backups treat like any other.
A service whose images declare none gets no mount, and so stays free to move and to update start-first. The
managers name the `VOLUME`s that are not foreseen here, also those of running tasks (orchestrator/named_volumes.py).
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.node_storage import CONCURRENT_QUERIES
from pyswarm.cli.client.storage.stack_volumes import image_volumes_on_nodes
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import container_name_of, sidecar_places
from pyswarm.cli.compose.trees import services_of
from pyswarm.cli.library.projects.mounts.model import MountKind, MountRow
from pyswarm.common.clients.stored_logins import StoredLogins
from pyswarm.common.concurrency.dedicated_task import run_together
from pyswarm.common.printable import escape_message
from pyswarm.common.rules.node_support.windows import is_windows_path
from pyswarm.common.rules.storage.persistence import IMAGE_VOLUMES_LABEL
from pyswarm.common.specs.storage.image_volumes import uncovered_targets
from pyswarm.common.specs.storage.replica_volumes import (
    first_generation,
    replica_volume_name,
    with_replica_volume,
)
from pyswarm.common.specs.storage.step_volumes import with_main_volumes
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.common.values.image_reference import parse_reference, pinned, without_digest
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, NotFound, SwarmError
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import (
    ContainerSpec,
    ServiceSpec,
    container_names,
    containers_of,
    mounts_of,
)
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

    def images(self, spec: ServiceSpec) -> list[str]:
        """Return the images whose `VOLUME`s get names."""
        return [container.image for origin, container in self.containers(spec) if origin.service not in self.opted_out]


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


async def look_up_volumes(
    client: ControlClient, users: Mapping[str, Sequence[str]], logins: Mapping[str, runtime_pb2.RegistryLogin]
) -> tuple[DeclaredPaths, dict[str, SwarmError]]:
    """Return the `VOLUME`s of built and pinned images, and the errors of the others, by image.

    `users` has the names of the services by image, and `logins` are the caller's, by registry.
    """
    declared: dict[str, Sequence[str]] = {}
    failures: dict[str, SwarmError] = {}

    async def inspect_each(images: Iterator[str]) -> None:
        for image in images:
            try:
                declared[image] = await _declared_paths(client, image, users[image], logins)
            except SwarmError as error:
                failures[image] = error

    pending = iter(users)
    await run_together(*(partial(inspect_each, pending) for _ in range(CONCURRENT_QUERIES)))
    return declared, failures


def unknown_volumes_error(failures: Mapping[str, SwarmError]) -> FailedPrecondition:
    return FailedPrecondition(
        "\n".join(
            f"failed to look up the VOLUMEs of {without_digest(image)}: {escape_message(error.message)}"
            for image, error in sorted(failures.items())
        ),
        remedy="No service was changed, because data in an unknown VOLUME would be deleted with its task. Run the "
        "command again when the registry or the node answers. If only some nodes can pull the image, list the paths "
        f"of its VOLUMEs under `volumes:`, and set `{KEEP_KEY}: false` on the service.",
    )


def add_image_volumes(
    spec: ServiceSpec, declared: DeclaredPaths, deployed: ServiceSpec | None, origins: Origins
) -> ServiceSpec:
    """Return the spec with its images' volumes (pure). If an image is unknown, its container keeps those it has."""
    if not spec.mode.is_job and any(origin.service in origins.opted_out for origin, _ in origins.containers(spec)):
        spec = replace(spec, labels={**spec.labels, IMAGE_VOLUMES_LABEL: "false"})
    elif deployed is not None and IMAGE_VOLUMES_LABEL in deployed.labels:
        declared = {}  # a new mount would replace the tasks that have the files

    for name, (origin, container) in zip(container_names(spec.task_template), origins.containers(spec), strict=True):
        if origin.service in origins.opted_out:
            continue
        paths = declared.get(container.image)
        if paths is None:
            paths = () if deployed is None else _image_volume_targets(deployed, origin)
        mounts = with_main_volumes(container, spec.task_template.container_spec).mounts
        for target in uncovered_targets(
            [path for path in paths if not is_windows_path(path)],
            mounted=[mount.target for mount in mounts],
            cluster_mounted=[mount.target for mount in mounts if is_cluster_mount(mount)],
        ):
            spec = with_replica_volume(spec, ReplicaVolume(name, target, _volume_name(spec, origin, target)))
    return spec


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
    raise NotFound("the image has no usable manifest")
