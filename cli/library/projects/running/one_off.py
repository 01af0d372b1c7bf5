"""Turn a project's service into the job that `compose run` deploys (no I/O)."""

import posixpath
from collections.abc import Callable, Collection, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.compose import document
from pyswarm.cli.compose.conventions.merging import canonical, merge_services, without_duplicates
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.conventions.shared_namespaces import container_name_of, sidecar_places
from pyswarm.cli.compose.trees import services_of, table_node, text_node, with_services, without_keys
from pyswarm.cli.library.projects.volumes.image_volumes import Origins, replica_volumes
from pyswarm.common.rules.node_support.windows import split_short_mount
from pyswarm.common.rules.storage.mount_claims import Writer, blocking_claim, claims_of, slot_values
from pyswarm.common.specs.storage.replica_volumes import first_generation
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.spec import (
    Companion,
    HealthConfig,
    Mount,
    OneOff,
    ReplicatedJob,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    map_mounts,
    mounts_of,
)
from pyswarm.proto.model.states import CompanionKind, MountType, RestartCondition


class JobOptions(Struct, frozen=True, kw_only=True):
    """`name` is the job's full name. `guests` are the names of the containers that only join the service's network."""

    name: str
    one_off: OneOff
    has_terminal: bool
    reads_input: bool
    use_aliases: bool
    no_deps: bool
    guests: Collection[str] = ()


def job_name(stack: str, key: str, name: str, new_id: Callable[[], str]) -> str:
    """Return the job's full name. `name` is the user's choice, or empty."""
    return stack_service_name(stack, name or f"{key}-run-{new_id()[:8]}")


def with_overrides(
    project: Project, key: str, overrides: Mapping[str, str | Sequence[str]], *, keeps_ports: bool
) -> Project:
    """Merge keys into a service, as a later Compose file would. Raises InvalidArgument, InvalidStackFile."""
    service = services_of(project.tree)[key].table
    at = service.location
    for volume in overrides.get("volumes", ()):
        _check_volume(volume, project.directory)
    entries: dict[str, document.Node] = {
        name: text_node(value, at)
        if isinstance(value, str)
        else document.Sequence(tuple(text_node(item, at) for item in value), at)
        for name, value in overrides.items()
    }
    later = canonical(with_services(table_node({}, at), {key: table_node(entries, at)}))
    # As under Docker, another entrypoint does not get the service's command.
    dropped = ["ports"] * (not keeps_ports) + ["command"] * ("entrypoint" in overrides)
    merged = merge_services(without_keys(service, dropped), services_of(later)[key].table, {})
    return replace(project, tree=without_duplicates(with_services(project.tree, {key: merged})))


def _check_volume(volume: str, directory: str) -> None:
    """A writable folder of the project would become a volume for good, and its user would look for the files here."""
    source, *rest = split_short_mount(volume)
    is_local = source.startswith((".", "~")) or f"{posixpath.normpath(source)}/".startswith(f"{directory}/")
    if rest and is_local and "ro" not in rest[-1].split(","):
        raise InvalidArgument(
            f"--volume {volume}: the command runs on the cluster, and cannot write to a folder of this machine",
            remedy="Add :ro to send the files. To get a result back, print it and redirect the output.",
        )


def guests_of(project: Project, key: str) -> set[str]:
    """Return the containers that join the service's network. Raises InvalidArgument if it joins another's."""
    places = sidecar_places(project)
    if key in places:
        raise shared_network_error(key)
    return {container_name_of(guest) for guest, place in places.items() if place.service == key}


def job_of(spec: ServiceSpec, options: JobOptions) -> ServiceSpec:
    """Return a job that gets none of the service's traffic, and new anonymous volumes, as under Compose."""
    task, anonymous = spec.task_template, replica_volumes(spec, Origins())
    if task.main_container in options.guests:
        raise shared_network_error(spec.name)

    def own_mount(mount: Mount) -> Mount:
        if first_generation(mount.source) in anonymous:
            return Mount(MountType.VOLUME, target=mount.target, read_only=mount.read_only, no_copy=mount.no_copy)
        return replace(mount, source=expand_placeholders(mount.source, slot_values(spec.name)))

    main = replace(
        task.container_spec,
        tty=options.has_terminal,
        open_stdin=options.reads_input,
        healthcheck=HealthConfig(("NONE",)),
        readiness=HealthConfig(),
        drain_delay_seconds=0.0,
    )
    networks = (
        replace(use, aliases=use.aliases if options.use_aliases else (), ready_aliases=(), task_aliases=())
        for use in task.networks
    )
    companions = tuple(item for item in task.companions if item.name not in options.guests and _is_needed(item))
    task = replace(
        task,
        container_spec=main,
        companions=companions,
        main_container=task.main_container if companions else "",
        networks=tuple(networks),
        restart_policy=RestartPolicy(RestartCondition.NONE),
        one_off=options.one_off,
    )
    job = ServiceSpec(
        name=options.name,
        labels=spec.labels,
        task_template=task,
        mode=ServiceMode(replicated_job=ReplicatedJob()),
        endpoint_spec=replace(spec.endpoint_spec, routes=()),
        volume_policy=spec.volume_policy,
        depends_on=() if options.no_deps else spec.depends_on,
    )
    return map_mounts(job, own_mount)


def _is_needed(companion: Companion) -> bool:
    """Compose does not run `pre_start` for a one-off command, but a step may fill a directory of the task."""
    fills_directory = any(mount.type is MountType.TASK for mount in companion.container_spec.mounts)
    return companion.kind is CompanionKind.SIDECAR or fills_directory


def beside_services(job: ServiceSpec, running: Sequence[ServiceSpec]) -> tuple[ServiceSpec, list[str]]:
    """Return the job with read-only mounts where it would wait for one of the `running` services, and warnings.

    Raises FailedPrecondition for a cluster volume, which only one task can mount at all.
    """
    writers = [_writer(spec.name, mounts_of(spec.task_template)) for spec in running]
    warnings = []

    def adapted(mount: Mount) -> Mount:
        holder = next((other for other in writers if blocking_claim(_writer(job.name, [mount]), other)), None)
        if holder is None:
            return mount
        if is_cluster_mount(mount):
            raise FailedPrecondition(
                f"service {holder.service} uses the cluster volume {mount.source}, which only one task can mount",
                remedy="Use `pyswarm compose exec`, or stop that service first.",
            )
        warnings.append(f"{mount.target} is read-only, because {holder.service} runs and must be its only writer")
        return replace(mount, read_only=True, exclusive=False)

    return map_mounts(job, adapted), warnings


def _writer(service: str, mounts: Sequence[Mount]) -> Writer:
    return Writer("", service, 1, claims_of(mounts, slot_values(service, 1)))


def shared_network_error(service: str) -> InvalidArgument:
    return InvalidArgument(
        f"`compose run` does not apply to {service}, which runs as a sidecar because of `network_mode: service:…`",
        remedy="Use `pyswarm compose exec`.",
    )
