"""Translate a Compose project into specs (pure).

The source is its containers, because its files and variables may have changed since they were created. Services and
volumes get the names that `pyswarm up` would give them, so that it can take the stack over with its data.
"""

import posixpath
import re
from collections import Counter
from collections.abc import Iterator, Mapping
from ipaddress import ip_address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.projects.mounts.volume_names import SLOT, replica_volume_name
from pyswarm.cli.projects.takeover import MACHINE_LABEL
from pyswarm.common.docker_api.container_body.create import parse_create_request
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.compose_labels import spec_labels
from pyswarm.common.specs.privileges import task_privileges
from pyswarm.common.template.placeholders import escape_placeholders
from pyswarm.common.validation.specs import service_problems
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.deploy.migrate.plan.compose_containers import (
    LABEL_PREFIX,
    ComposeContainer,
    compose_label,
    is_compose_v1,
    service_containers,
    start_order,
)
from pyswarm.deploy.migrate.plan.records import ANONYMOUS_VOLUME, Host, Project, Volume
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model import spec as model
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, OVERLAY, NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.networks import virtual_address_key as address_key
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.resources import ResourceRequirements
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.model.states import MountType, PublishMode, RestartCondition, StartCondition

_RESTARTS: Final = {"no": RestartCondition.NONE, "on-failure": RestartCondition.ON_FAILURE}
_TEMPORARY: Final = re.compile(r"(/var)?/(tmp|run|cache|log)(/.*)?|.*/(__pycache__/.*|docker-init)")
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
        result.differences += (f"service {name}: {text}" for text in _differences(project, spec, first))
    used = {network.network_name for spec in result.services for network in spec.task_template.networks}
    bridges = (n for n in host.networks if n.text("Driver") == BRIDGE and n.text("Name") in used - set(BUILT_IN))
    result.networks += (_network(network, host) for network in bridges)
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
        _check_movable(project, host, replica, first)
    name = stack_service_name(project.name, first.service)
    request = _create_request(first, project.image_configs[first.inspect.text("Image")], host, is_scaled=count > 1)
    mounts, volumes = _mounts(project, host, name, replicas, request.container_spec.mounts)
    conditions = dict.fromkeys(running[-1:], "") if is_compose_v1(first) else first.dependencies
    spec = model.ServiceSpec(
        name=name,
        labels={STACK_LABEL: project.name, MACHINE_LABEL: constraint},
        mode=model.ServiceMode(replicated=model.ReplicatedMode(count)),
        task_template=model.TaskSpec(
            container_spec=replace(request.container_spec, mounts=mounts, labels=_labels(project, replicas, request)),
            resources=ResourceRequirements(limits=request.limits),
            restart_policy=model.RestartPolicy(
                _RESTARTS.get(first.policy, RestartCondition.ANY), max_attempts=first.max_attempts
            ),
            placement=model.Placement(constraints=(constraint,)),
            log_driver=request.log_driver,
            networks=tuple(_attachments(project, first, request.container_spec.hostname, is_scaled=count > 1)),
        ),
        endpoint_spec=model.EndpointSpec(ports=tuple(dict.fromkeys(_ports(request, first, count)))),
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


def _check_movable(project: Project, host: Host, container: ComposeContainer, first: ComposeContainer) -> None:
    inspect, written = container.inspect, _written_files(project, container)
    state, networks = inspect.inner("State"), inspect.inner("NetworkSettings").by_key("Networks")
    health = state.inner("Health").text("Status")
    if container.ran and not container.is_marked and (state.text("Status") != "running" or health == "unhealthy"):
        problem = "unhealthy" if state.text("Status") == "running" else state.text("Status")
        raise InvalidArgument(f"its container {container.name} is {problem}", remedy="Repair it, or stop it.")
    if len({(c.inspect.text("Image"), compose_label(c.inspect, "config-hash")) for c in (container, first)}) > 1:
        raise InvalidArgument("its containers differ from each other", remedy="Stop the outdated ones.")
    conditions = (other.dependencies.get(container.service) for other in service_containers(project.containers))
    if container.ran and "service_completed_successfully" in conditions:
        raise InvalidArgument("it is a one-time step that is still running", remedy="Wait until it has ended.")
    settings = inspect.inner("HostConfig")
    if any(settings.text(mode).startswith("container:") for mode in ("NetworkMode", "PidMode", "IpcMode")) or (
        BRIDGE in networks and settings.texts("Links")
    ):
        raise InvalidArgument(
            "it shares a namespace with another container, or has links on the default bridge",
            remedy=f"Connect the two through a network {_RECREATE}",
        )
    for network in host.networks:
        if network.text("Name") in networks and network.text("Driver") not in (BRIDGE, OVERLAY, "host", "null"):
            message = f"its network {network.text('Name')} has the driver {network.text('Driver')}"
            raise InvalidArgument(message, remedy=f"Use a bridge network {_RECREATE}")
    for path in sorted(project.missing_paths.intersection(mount.text("Source") for mount in inspect.each("Mounts"))):
        raise InvalidArgument(
            f"it mounts {path}, which no longer exists",
            remedy="Restore it. A running container may have the only copy, which `docker exec` can read.",
        )
    if any(path.startswith("/run/secrets/") for path in written) or (written and project.has_inline_configs):
        raise InvalidArgument(
            "its secrets or configs with `environment` or `content` are stored in the container itself",
            remedy=f"Give each of them a `file` instead {_RECREATE}",
        )


def _create_request(container: ComposeContainer, image: JsonObject, host: Host, *, is_scaled: bool) -> StandaloneSpec:
    """Return what Compose asked for. The image's defaults are left out, so that they follow a later image."""
    inspected, settings = container.inspect.inner("Config"), container.inspect.inner("HostConfig")
    config = {key: value for key, value in inspected.sent.items() if value != image.value(key)}
    config |= {"MacAddress": None, "Volumes": None}
    if (entrypoint := inspected.words("Entrypoint")) != image.words("Entrypoint"):
        # Only another entrypoint can remove the image's from a service.
        command = inspected.value("Cmd")
        config |= {"Cmd": command} if any(entrypoint) else {"Entrypoint": command, "Cmd": None}
    variables = (text for text in inspected.texts("Env") if "=" in text and text not in image.texts("Env"))
    config["Env"] = list(map(escape_placeholders, variables))
    labels = inspected.text_map("Labels").items() - image.text_map("Labels").items()
    config["Labels"] = {key: value for key, value in sorted(labels) if not key.startswith(LABEL_PREFIX)}
    config["Image"] = re.sub(r"^sha256:.*", container.name.lower(), inspected.text("Image"))
    # One replica keeps even a generated hostname: programs such as RabbitMQ name their data after it.
    if (is_scaled and inspected.text("Hostname") == container.id[:12]) or settings.text("UTSMode"):
        config["Hostname"] = ""
    defaults: dict[str, tuple[object, ...]] = {"ShmSize": (64 << 20,), "IpcMode": ("private", "shareable")}
    defaults["CgroupnsMode"] = ("private", "host" if host.info.text("CgroupVersion") != "2" else "")
    if settings.texts("MaskedPaths"):  # Compose can only empty these lists
        defaults |= {key: (settings.value(key),) for key in ("MaskedPaths", "ReadonlyPaths")}
    config["HostConfig"] = {key: value for key, value in settings.sent.items() if value not in defaults.get(key, ())}
    if "name=no-new-privileges" in host.info.texts("SecurityOptions"):
        config["HostConfig"]["SecurityOpt"] = ["no-new-privileges", *settings.texts("SecurityOpt")]
    return parse_create_request(JsonObject(config), name=container.name, version=(1, 44))[0]


def _mounts(
    project: Project, host: Host, service: str, replicas: list[ComposeContainer], requested: tuple[model.Mount, ...]
) -> tuple[tuple[model.Mount, ...], list[Volume]]:
    """Only `Mounts` has the names of anonymous volumes, the image's volumes and those of `volumes_from`."""
    users = Counter(m.text("Name") for c in service_containers(project.containers) for m in c.inspect.each("Mounts"))
    by_name = {volume.text("Name"): volume for volume in host.volumes}
    mounts, volumes = {mount.target: mount for mount in requested}, []
    for slot, replica in enumerate(replicas, start=1):
        for item in replica.inspect.each("Mounts"):
            target, name = item.text("Destination"), item.text("Name")
            mount = mounts.get(target, model.Mount(MountType.BIND, item.text("Source"), target, not item.flag("RW")))
            if item.text("Type") == "volume":
                is_private = ANONYMOUS_VOLUME.fullmatch(name) and users[name] == 1
                source = replica_volume_name(service, "", target, is_per_node=False) if is_private else name
                docker, driver = by_name[name], by_name[name].text("Driver")
                volume = model.VolumeSpec("" if driver == "local" else driver, docker.text_map("Options"))
                is_plain = volume == model.VolumeSpec()
                mount = replace(mount, type=MountType.VOLUME, source=source, volume=None if is_plain else volume)
                volumes += [Volume(machine=host.name, name=source.replace(SLOT, str(slot)), docker=docker)] * is_plain
            if slot == 1:
                mounts[target] = mount
    return tuple(mounts[target] for target in sorted(mounts)), volumes


def _attachments(
    project: Project, container: ComposeContainer, hostname: str, *, is_scaled: bool
) -> Iterator[NetworkReference]:
    for network, endpoint in sorted(_endpoints(container).items()):
        if network in BUILT_IN:
            yield from [NetworkReference(network_name=network)] * (network != BRIDGE)
            continue
        others = (_endpoints(other).get(network) for other in service_containers(project.containers))
        links = (link.partition(":") for other in others if other for link in other.texts("Links"))
        names = {*endpoint.texts("Aliases"), *(alias for target, _, alias in links if target == container.name)}
        names = (names - {container.id[:12], container.name}) | {hostname, "" if is_scaled else container.name}
        numbered = (container.name.rstrip("0123456789") + SLOT,) * is_scaled
        yield NetworkReference(network_name=network, aliases=tuple(sorted(names - {""})), task_aliases=numbered)


def _ports(request: StandaloneSpec, container: ComposeContainer, replicas: int) -> Iterator[model.PortConfig]:
    """Host mode keeps a port on its machine. Only the routing mesh can give several replicas the ports of a range."""
    bound = container.inspect.inner("NetworkSettings").inner("Ports")
    addresses = {binding.text("HostIp") for key in bound.sent for binding in bound.each(key)}
    for address in sorted(addresses - {port.host_address for port in request.ports} - {"0.0.0.0", "::"}):
        message = f"a setting of Docker or of the network limits its ports to {address}"
        raise InvalidArgument(message, remedy=f"Write the address in `ports` {_RECREATE}")
    for port in request.ports:
        address = "" if ip_address(port.host_address or "::").is_unspecified else port.host_address
        is_range = bool(port.host_port_last) and replicas > 1
        for number in range(port.host_port, port.host_port + (replicas if is_range else 1)):
            mode = PublishMode.INGRESS if is_range else PublishMode.HOST
            host_ip = "127.0.0.1" if address == "::1" else address
            yield model.PortConfig("", port.protocol, port.target_port, number, mode, host_ip)


def _network(network: JsonObject, host: Host) -> NetworkSpec:
    """The subnet stays only for fixed addresses, which become virtual IPs. Other projects may share the network."""
    name, owner = network.text("Name"), network.inner("Labels").text(f"{LABEL_PREFIX}project")
    addresses = {
        address_key(stack_service_name(other.name, container.service)): address
        for other in host.projects
        for container in service_containers(other.containers)
        if (address := _fixed_addresses(container).get(name))
    }
    pools = (pool for pool in network.inner("IPAM").each("Config") if addresses and ":" not in pool.text("Subnet"))
    return NetworkSpec(
        name=name,
        labels={STACK_LABEL: owner} if owner else {},
        driver=OVERLAY,
        internal=network.flag("Internal"),
        subnets=tuple(Subnet(p.text("Subnet"), p.text("IPRange"), p.text("Gateway"), addresses) for p in pools),
    )


def _differences(project: Project, spec: model.ServiceSpec, container: ComposeContainer) -> Iterator[str]:
    if not container.ran:
        yield "it is not running, so it gets 0 replicas and no service waits for it"
    if is_compose_v1(container) and spec.depends_on:
        yield f"Compose 1 does not record depends_on, so it starts after {spec.depends_on[0].service}, which is older"
    for privilege in task_privileges(spec.task_template):
        if privilege.setting in ("privileged", "devices", "namespaces", "unconfined"):
            yield f"before the switch, `[services]` in the machine's /etc/pyswarm/config.toml must allow: {privilege}"
    for address in _fixed_addresses(container).values():
        yield f"{address} becomes its virtual IP: others reach it there, but it cannot bind that address"
    for port in spec.endpoint_spec.ports:
        if not port.published_port:
            yield f"port {port.target_port} is published on another free port"
        elif port.publish_mode is PublishMode.INGRESS:
            yield f"port {port.published_port} is published on every node, and leads to any replica"
    if written := _written_files(project, container):
        listed = ", ".join(written[:3]) + f" and {len(written) - 3} more" * (len(written) > 3)
        yield f"it starts without the files that were written or copied into its container: {listed}"


def _written_files(project: Project, container: ComposeContainer) -> list[str]:
    """Docker also lists the mount points, and the directories above each change."""
    paths = project.written_files.get(container.id, ())
    ignored = {*map(posixpath.dirname, paths), *container.inspect.inner("HostConfig").text_map("Tmpfs")}
    ignored |= {mount.text("Destination") for mount in container.inspect.each("Mounts")}
    return sorted(
        p for p in paths if p not in ignored and (p.startswith("/run/secrets/") or not _TEMPORARY.fullmatch(p))
    )


def _endpoints(container: ComposeContainer) -> Mapping[str, JsonObject]:
    return container.inspect.inner("NetworkSettings").by_key("Networks")


def _fixed_addresses(container: ComposeContainer) -> dict[str, str]:
    addresses = {name: item.inner("IPAMConfig").text("IPv4Address") for name, item in _endpoints(container).items()}
    return {name: address for name, address in addresses.items() if address}
