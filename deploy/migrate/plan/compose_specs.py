"""Translate a Compose project into specs (pure).

The source is its containers, because its files and variables may have changed since they were created. Services and
volumes get the names that `pyswarm up` would give them, so that it can take the stack over with its data.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.library.projects.volumes.takeover import MACHINE_LABEL
from pyswarm.common.specs.compose_labels import spec_labels
from pyswarm.common.specs.privileges import task_privileges
from pyswarm.common.specs.storage.replica_volumes import SLOT
from pyswarm.common.template.placeholders import escape_placeholders
from pyswarm.common.validation.specs import service_problems
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.deploy.migrate.plan.compose_containers import (
    ComposeContainer,
    compose_label,
    is_compose_v1,
    service_containers,
    start_order,
)
from pyswarm.deploy.migrate.plan.container_specs import (
    bridge_as_overlay,
    check_movable,
    check_port_addresses,
    create_request,
    translate_mounts,
    written_files,
    written_files_note,
)
from pyswarm.deploy.migrate.plan.records import Host, Project, Volume
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model import spec as model
from pyswarm.proto.model.confinement import OF_CONTAINER
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.resources import ResourceRequirements
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.model.states import PublishMode, RestartCondition, StartCondition

_RESTARTS: Final = {"no": RestartCondition.NONE, "on-failure": RestartCondition.ON_FAILURE}
_RECREATE: Final = "in the Compose file, and run `docker compose up -d`."


class ProjectSpecs(Struct, kw_only=True):
    """`image_ids` are Docker's, by service name. `networks` replace the bridge networks that the project uses."""

    services: list[model.ServiceSpec] = []
    networks: list[NetworkSpec] = []
    volumes: list[Volume] = []
    image_ids: dict[str, str] = {}
    differences: list[str] = []
    blockers: list[str] = []


def translate_project(project: Project, host: Host, hostname: str) -> ProjectSpecs:
    """Return the same specs before and after `switch` has stopped the project. `hostname` is its pyswarm node's."""
    result, containers = ProjectSpecs(), service_containers(project.containers)
    running: list[str] = []
    for key in dict.fromkeys(container.service for batch in start_order(containers) for container in batch):
        replicas = sorted((c for c in containers if c.service == key), key=_slot_order)
        name, first = stack_service_name(project.name, key), replicas[0]
        try:
            spec, volumes = _service(project, host, replicas, f"node.hostname=={hostname}", running)
        except InvalidArgument as error:
            if first.ran:
                result.blockers.append(f"service {name}: {error.message}. {error.remedy}")
            else:
                result.differences.append(f"service {name} is not running, and is left out: {error.message}")
            continue
        running += [key] * first.ran
        result.services.append(spec)
        result.volumes += (volume for volume in volumes if volume not in result.volumes)
        result.image_ids[name] = first.inspect.text("Image")
        result.differences += (f"service {name}: {text}" for text in _differences(project, host, spec, first))
    used = {network.network_name for spec in result.services for network in spec.task_template.networks}
    bridges = (n for n in host.networks if n.text("Driver") == BRIDGE and n.text("Name") in used - set(BUILT_IN))
    result.networks += (bridge_as_overlay(network, host) for network in bridges)
    ids = {container.id for container in containers}
    result.blockers += (
        f"the one-off container {item.text('Name')[1:]} is running. Wait until it ends, or stop it."
        for item in project.containers
        if item.text("Id") not in ids and item.inner("State").flag("Running")
    )
    return result


def _slot_order(container: ComposeContainer) -> tuple[bool, str]:
    return not container.ran, compose_label(container.inspect, "container-number").zfill(9)


def _service(
    project: Project, host: Host, replicas: list[ComposeContainer], constraint: str, running: list[str]
) -> tuple[model.ServiceSpec, list[Volume]]:
    """`running` are the services that start before this one. Raises InvalidArgument."""
    first, count = replicas[0], sum(replica.ran for replica in replicas)
    for replica in replicas[: count or 1]:
        check_movable(project, host, replica)
        _check_replica(project, replica, first)
    name = stack_service_name(project.name, first.service)
    request = create_request(project, first, host, is_scaled=count > 1)
    check_port_addresses(request, first)
    env, labels = tuple(map(escape_placeholders, request.container_spec.env)), _labels(project, replicas, request)
    mounts, volumes = translate_mounts(project, host, name, replicas, request.container_spec.mounts)
    conditions = dict.fromkeys(running[-1:], "") if is_compose_v1(first) else first.dependencies
    spec = model.ServiceSpec(
        name=name,
        labels={STACK_LABEL: project.name, MACHINE_LABEL: constraint},
        mode=model.ServiceMode(replicated=model.ReplicatedMode(count)),
        task_template=model.TaskSpec(
            container_spec=replace(request.container_spec, env=env, mounts=mounts, labels=labels),
            resources=ResourceRequirements(limits=request.limits),
            restart_policy=model.RestartPolicy(
                _RESTARTS.get(first.policy, RestartCondition.ANY), max_attempts=first.max_attempts
            ),
            placement=model.Placement(constraints=(constraint,)),
            log_driver=request.log_driver,
            networks=tuple(_attachments(project, first, request.container_spec.hostname, is_scaled=count > 1)),
        ),
        endpoint_spec=model.EndpointSpec(ports=tuple(dict.fromkeys(_ports(request, count)))),
        depends_on=tuple(
            model.Dependency(
                stack_service_name(project.name, key),
                StartCondition.HEALTHY if condition == "service_healthy" else StartCondition.STARTED,
            )
            for key, condition in sorted(conditions.items())
            if key in running and count
        ),
    )
    for problem in service_problems(spec):
        raise InvalidArgument(problem.message, remedy=problem.remedy)
    return spec, volumes


def _labels(project: Project, replicas: list[ComposeContainer], request: StandaloneSpec) -> dict[str, str]:
    """Return the container's own labels, and those from which its tasks get Compose's name, labels and ports."""
    first = replicas[0]
    name = first.name.rstrip("0123456789") + SLOT if len(replicas) > 1 else first.name
    if name in (f"{project.name}-{first.service}-{number}" for number in (1, SLOT)):
        name = ""
    compose = spec_labels(first.service, container_name=name, expose=request.exposed_ports)
    return {**request.container_spec.labels, STACK_LABEL: project.name, **compose}


def _check_replica(project: Project, container: ComposeContainer, first: ComposeContainer) -> None:
    if len({(c.inspect.text("Image"), compose_label(c.inspect, "config-hash")) for c in (container, first)}) > 1:
        raise InvalidArgument("its containers differ from each other", remedy="Stop the outdated ones.")
    conditions = (other.dependencies.get(container.service) for other in service_containers(project.containers))
    if container.ran and "service_completed_successfully" in conditions:
        raise InvalidArgument("it is a one-time step that is still running", remedy="Wait until it has ended.")
    settings, written = container.inspect.inner("HostConfig"), written_files(project, container)
    if any(settings.text(mode).startswith(OF_CONTAINER) for mode in ("NetworkMode", "PidMode", "IpcMode")) or (
        BRIDGE in container.endpoints and settings.texts("Links")
    ):
        raise InvalidArgument(
            "it shares a namespace with another container, or has links on the default bridge",
            remedy=f"Connect the two through a network {_RECREATE}",
        )
    if any(path.startswith("/run/secrets/") for path in written) or (written and project.has_inline_configs):
        raise InvalidArgument(
            "its secrets or configs with `environment` or `content` are stored in the container itself",
            remedy=f"Give each of them a `file` instead {_RECREATE}",
        )


def _attachments(
    project: Project, container: ComposeContainer, hostname: str, *, is_scaled: bool
) -> Iterator[NetworkReference]:
    for network, endpoint in sorted(container.endpoints.items()):
        if network in BUILT_IN:
            yield from [NetworkReference(network_name=network)] * (network != BRIDGE)
            continue
        others = (other.endpoints.get(network) for other in service_containers(project.containers))
        links = (link.partition(":") for other in others if other for link in other.texts("Links"))
        names = {*endpoint.texts("Aliases"), *(alias for target, _, alias in links if target == container.name)}
        names = (names - {container.id[:12], container.name}) | {hostname, "" if is_scaled else container.name}
        numbered = (container.name.rstrip("0123456789") + SLOT,) * is_scaled
        yield NetworkReference(network_name=network, aliases=tuple(sorted(names - {""})), task_aliases=numbered)


def _ports(request: StandaloneSpec, replicas: int) -> Iterator[model.PortConfig]:
    """Host mode keeps a port on its machine. Only the routing mesh can give several replicas the ports of a range."""
    for port in request.ports:
        address = "" if ip_address(port.host_address or "::").is_unspecified else port.host_address
        is_range = bool(port.host_port_last) and replicas > 1
        for number in range(port.host_port, port.host_port + (replicas if is_range else 1)):
            mode = PublishMode.INGRESS if is_range else PublishMode.HOST
            host_ip = "127.0.0.1" if address == "::1" else address
            yield model.PortConfig("", port.protocol, port.target_port, number, mode, host_ip)


def _differences(project: Project, host: Host, spec: model.ServiceSpec, container: ComposeContainer) -> Iterator[str]:
    if not container.ran:
        yield "it is not running, so it gets 0 replicas and no service waits for it"
    if is_compose_v1(container) and spec.depends_on:
        yield f"Compose 1 does not record depends_on, so it starts after {spec.depends_on[0].service}, which is older"
    for privilege in task_privileges(spec.task_template):
        if privilege.setting in ("privileged", "devices", "namespaces", "unconfined"):
            yield f"before the switch, `[services]` in the machine's /etc/pyswarm/config.toml must allow: {privilege}"
    # Docker also reports an address that it has chosen on an overlay network as fixed.
    bridges = {network.text("Name") for network in host.networks if network.text("Driver") == BRIDGE}
    for address in (address for name, address in container.fixed_addresses.items() if name in bridges):
        yield f"{address} becomes its virtual IP: others reach it there, but it cannot bind that address"
    for port in spec.endpoint_spec.ports:
        if not port.published_port:
            yield f"port {port.target_port} is published on another free port"
        elif port.publish_mode is PublishMode.INGRESS:
            yield f"port {port.published_port} is published on every node, and leads to any replica"
    yield from (f"it {note}" for note in written_files_note(project, container))
