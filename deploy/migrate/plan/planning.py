"""Plan a migration: which services move together, and what prevents it (pure).

translation.py handles each service, project and container, grouping.py connects them, and stack_file.py writes stacks.
blockers.py checks the machines and what pyswarm already has.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.port_access import Access, PortRules, format_targets, target_of, usual_program
from pyswarm.deploy.migrate.plan.blockers import general_blockers, group_conflicts
from pyswarm.deploy.migrate.plan.grouping import connected_parts
from pyswarm.deploy.migrate.plan.records import Group, Host, Inventory, Plan, Stack, Standalone, Swarm, Volume
from pyswarm.deploy.migrate.plan.stack_file import stack_of
from pyswarm.deploy.migrate.plan.translation import Translation
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.spec import ServiceSpec

_DEFAULTS: Final = (
    "a container has at most 4,096 processes and a soft limit of 1,024 open files, unless its service sets others",
    "a memory limit allows no swap, logs keep 3 files of 10 MiB by default, and Docker's logs are not copied",
    "an image that no registry has is copied as REPOSITORY:TAG-ID, a name for which Shepherd finds no update",
    "scripts and cron jobs that run `docker` reach what is switched with DOCKER_HOST=unix:///run/pyswarm/docker.sock",
    "networks get new addresses, and carry no multicast or broadcast",
    "Docker's registry logins cannot be read: run `pyswarm login --cluster REGISTRY` before deploying a private image",
)


def make_plan(inventory: Inventory) -> Plan:
    """The specs are the same before and after a switch, and before and after the cluster is formed."""
    hostnames = _hostnames(inventory)
    parts = _translated_parts(inventory, hostnames)
    groups = [_merged(connected) for connected in connected_parts(parts, inventory)]
    groups = [replace(group, blockers=(*group.blockers, *group_conflicts(group, inventory))) for group in groups]

    # Jobs stay in Docker. A group of them has nothing to switch, so the plan keeps only its differences.
    groups_to_switch = [group for group in groups if not _has_only_jobs(group)]
    job_differences = [text for group in groups if _has_only_jobs(group) for text in group.differences]

    secret_specs = [secret.inner("Spec") for secret in inventory.swarm.secrets]
    copyable_secrets = {spec.text("Name") for spec in secret_specs if not spec.inner("Driver")}
    used_secrets = {name for group in groups for name in group.secrets}
    configs = {config.inner("Spec").text("Name") for config in inventory.swarm.configs}
    used_configs = {name for group in groups for name in group.configs}

    return Plan(
        groups=tuple(sorted(groups_to_switch, key=lambda group: group.members)),
        unused_secrets=tuple(sorted(copyable_secrets - used_secrets)),
        unused_configs=tuple(sorted(configs - used_configs)),
        node_labels=_node_labels_to_add(inventory),
        differences=(*job_differences, *_differences(inventory), *_DEFAULTS),
        blockers=tuple(general_blockers(inventory, hostnames)),
    )


def _hostnames(inventory: Inventory) -> dict[str, str]:
    """Return pyswarm's hostname for each machine's name, and for each id of a node in Docker's swarm."""
    nodes = {node.id: node for node in inventory.target.nodes}
    hostnames = {node.text("ID"): node.inner("Description").text("Hostname") for node in inventory.swarm.nodes}
    for host in inventory.hosts:
        has_joined = host.node_id in nodes
        hostname = nodes[host.node_id].description.hostname if has_joined else host.info.text("Name")
        for key in filter(None, (host.name, host.docker_node_id)):
            hostnames[key] = hostname
    return hostnames


def _translated_parts(inventory: Inventory, hostnames: Mapping[str, str]) -> list[Group]:
    """Return one group for each service, Compose project and standalone container."""
    parts = [Translation(inventory, hostnames).service(service) for service in inventory.swarm.services]
    for host in inventory.hosts:
        for project in host.projects:
            translation = Translation(inventory, hostnames)
            if project.is_standalone:
                parts.append(translation.container(project, host))
            else:
                parts.append(translation.project(project, host))
    return parts


def _has_only_jobs(group: Group) -> bool:
    return not (group.stacks or group.containers or group.blockers or group.is_stopped)


def _node_labels_to_add(inventory: Inventory) -> dict[str, dict[str, str]]:
    """Return Docker's node labels that pyswarm's nodes lack, by pyswarm's node id. No label is overwritten."""
    nodes = {node.id: node for node in inventory.target.nodes}
    labels_by_docker_id = {node.text("ID"): node.inner("Spec").text_map("Labels") for node in inventory.swarm.nodes}

    labels_to_add = {}
    for host in inventory.hosts:
        node = nodes.get(host.node_id)
        if node is None:
            continue
        docker_labels = labels_by_docker_id.get(host.docker_node_id, {})
        missing = {name: value for name, value in docker_labels.items() if name not in node.spec.labels}
        if missing:
            labels_to_add[host.node_id] = missing
    return labels_to_add


def _merged(parts: Sequence[Group]) -> Group:
    """Return one group for connected parts. What several of them use is listed once."""
    group = _concatenated(parts)
    networks = _merged_networks(group)
    volumes, containers = _with_shared_volumes(group.volumes, group.containers)
    stacks, stack_warnings = _merged_stacks(group.stacks, networks)
    port_notes = [note for stack in stacks for spec in stack.services for note in _private_port_notes(spec)]
    encryption_notes = [
        f"network {network.name} is encrypted with WireGuard instead of IPsec; nodes without it get none of its tasks"
        for network in networks
        if network.is_encrypted
    ]

    return replace(
        group,
        members=tuple(sorted(set(group.members))),
        stacks=tuple(stacks),
        containers=containers,
        networks=networks,
        secrets=tuple(sorted(set(group.secrets))),
        configs=tuple(sorted(set(group.configs))),
        volumes=volumes,
        images=tuple(dict.fromkeys(group.images)),
        differences=tuple(dict.fromkeys((*group.differences, *stack_warnings, *encryption_notes, *port_notes))),
    )


def _private_port_notes(spec: ServiceSpec) -> Iterator[str]:
    rules = PortRules(spec)
    if ports := [port for port in spec.endpoint_spec.ports if usual_program(port) and rules.stated(port) is None]:
        targets = format_targets(map(target_of, ports))
        yield (
            f"service {spec.name}: port {targets} admits only private addresses and the nodes, "
            f"unless the service has the label {Access.PUBLIC.label}={targets}"
        )


def _concatenated(parts: Sequence[Group]) -> Group:
    """Every field of a group is a tuple, except for `is_stopped`."""
    fields: dict[str, Any] = {
        name: tuple(item for part in parts for item in getattr(part, name))
        for name in Group.__struct_fields__
        if name != "is_stopped"
    }
    return Group(**fields, is_stopped=any(part.is_stopped for part in parts))


def _merged_networks(group: Group) -> tuple[NetworkSpec, ...]:
    """Return each network once. One that a standalone container joins must be attachable."""
    joined = {endpoint.network for container in group.containers for endpoint in container.spec.endpoints}
    by_name = {network.name: network for network in group.networks}
    return tuple(replace(network, attachable=network.attachable or name in joined) for name, network in by_name.items())


def _merged_stacks(parts: Sequence[Stack], networks: Sequence[NetworkSpec]) -> tuple[list[Stack], list[str]]:
    """Return one stack for each name, and the warnings about their stack files."""
    stacks: list[Stack] = []
    warnings: list[str] = []
    for name in sorted({part.name for part in parts}):
        specs = [spec for part in parts if part.name == name for spec in part.services]
        specs.sort(key=lambda spec: spec.name)
        if name:
            stack, file_warnings = stack_of(name, specs, networks)
            warnings += file_warnings
        else:
            stack = Stack(name="", services=tuple(specs))  # services without a stack get no file
        stacks.append(stack)
    return stacks, warnings


def _with_shared_volumes(
    volumes: Sequence[Volume], containers: Sequence[Standalone]
) -> tuple[tuple[Volume, ...], tuple[Standalone, ...]]:
    """A service's anonymous volume gets a new name. A container that shares it must use that too, not a second copy."""
    new_names = {
        (volume.machine, volume.docker.text("Name")): volume.name
        for volume in volumes
        if volume.name != volume.docker.text("Name")
    }

    renamed = []
    for item in sorted(containers, key=lambda item: item.created):
        container = item.spec.container_spec
        mounts = tuple(replace(m, source=new_names.get((item.machine, m.source), m.source)) for m in container.mounts)
        renamed.append(replace(item, spec=replace(item.spec, container_spec=replace(container, mounts=mounts))))

    distinct = {(volume.machine, volume.name): volume for volume in volumes}
    kept = tuple(volume for key, volume in distinct.items() if key not in new_names)
    return kept, tuple(renamed)


def _differences(inventory: Inventory) -> Iterator[str]:
    """Yield the differences that belong to no group."""
    yield from _node_differences(inventory)
    yield from _log_driver_differences(inventory.hosts)
    yield from _secret_differences(inventory.swarm)


def _node_differences(inventory: Inventory) -> Iterator[str]:
    hosts = {host.docker_node_id: host for host in inventory.hosts}
    nodes = {node.id: node for node in inventory.target.nodes}
    for docker_node in inventory.swarm.nodes:
        description = docker_node.inner("Description")
        hostname = description.text("Hostname")
        host = hosts.get(docker_node.text("ID"))
        if host is None:
            yield f"node {hostname} is not among the machines, so `finish` will refuse: add it with -m"
        elif host.node_id in nodes:
            yield from _node_spec_differences(host, docker_node.inner("Spec"), nodes[host.node_id])

        if description.inner("Resources").each("GenericResources"):
            yield f"node {hostname} has generic resources: list them in `node-generic-resources` in config.toml"


def _node_spec_differences(host: Host, docker_spec: JsonObject, node: Node) -> Iterator[str]:
    for field, ours in (("Availability", node.spec.availability), ("Role", node.spec.role)):
        value = docker_spec.text(field)
        if value != ours.name.lower():
            command = f"pyswarm node update --{field.lower()} {value} {node.id}"
            yield f"{host.name} has the {field.lower()} {value} only in Docker: `{command}` makes them equal"

    for name, value in docker_spec.text_map("Labels").items():
        if name in node.spec.labels and node.spec.labels[name] != value:
            yield f"{host.name} keeps pyswarm's node label {name}={node.spec.labels[name]}; Docker has {value}"


def _log_driver_differences(hosts: Sequence[Host]) -> Iterator[str]:
    for host in hosts:
        defaults = host.info.inner("Swarm").inner("Cluster").inner("Spec").inner("TaskDefaults")
        driver = defaults.inner("LogDriver").text("Name") or host.info.text("LoggingDriver")
        if driver not in ("", "json-file") and host.docker_node_id:
            yield f"Docker's default log driver on {host.name} is {driver}; services that name none will use json-file"


def _secret_differences(swarm: Swarm) -> Iterator[str]:
    for spec in (secret.inner("Spec") for secret in swarm.secrets):
        name = spec.text("Name")
        if spec.inner("Driver").text("Name"):
            yield f"secret {name} comes from a plugin, and is not copied"
        elif spec.inner("Templating").text("Name"):
            yield f"secret {name} is a template, which Docker does not reveal: switch needs --secret-source {name}=FILE"
