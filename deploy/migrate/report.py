"""Print the result of `pyswarm migrate plan`, and write its stack files. No environment value is printed."""

import json
import os
import shlex
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_network
from itertools import chain, count
from pathlib import Path
from typing import Any

import click

from pyswarm.cli.atomic_file import write_private_files
from pyswarm.common.node.addresses import with_port
from pyswarm.common.printable import escape_line
from pyswarm.deploy.migrate.plan.records import Group, Inventory, Plan
from pyswarm.deploy.migrate.plan.sites import find_sites
from pyswarm.proto.errors import AlreadyExists
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import MountType
from pyswarm.proto.ports import API_PORT, RAFT_PORT

_HEADER = """\
# Written by `pyswarm migrate plan`. It has the services' environment variables: keep it private.
# Deploy it only after the stack is switched: pyswarm stack deploy -c {name}.yaml {name}
"""


def show_plan(inventory: Inventory, plan: Plan, *, format_: str, output: Path | None, overwrite: bool = False) -> None:
    """Write the stack files into `output`, and print the plan. Raises AlreadyExists before it writes any file."""
    files = [] if output is None else _write_stack_files(plan, output, overwrite=overwrite)
    report = plan_json(inventory, plan) | {"Files": files}
    click.echo(json.dumps(report, indent=4) if format_ == "json" else "\n".join(map(escape_line, _lines(report))))


def plan_json(inventory: Inventory, plan: Plan) -> dict[str, Any]:
    swarm, groups = inventory.swarm, plan.groups
    used_volumes = {(volume.machine, volume.docker.text("Name")) for group in groups for volume in group.volumes}
    specs = [*(spec for group in groups for spec in group.services), *(s.spec for s in inventory.target.services)]
    mounted = {mount.source for spec in specs for mount in mounts_of(spec.task_template)}
    sites = find_sites(inventory)
    used_networks = {network.name for group in groups for network in group.networks} | {"host", "bridge"}
    return {
        "Groups": [_group_json(group) for group in groups],
        "Unused": {"Secrets": plan.unused_secrets, "Configs": plan.unused_configs},
        "LeftInDocker": {
            "Networks": sorted({n.text("Name") for n in swarm.networks if not n.flag("Ingress")} - used_networks),
            "Volumes": sorted(
                f"{name} on {host.name}"
                for host in inventory.hosts
                if swarm.nodes or not host.docker_node_id  # only Docker's manager knows what the services mount
                for volume in host.volumes
                if (host.name, name := volume.text("Name")) not in used_volumes and name not in mounted
            ),
        },
        "NodeLabels": {
            node.inner("Description").text("Hostname"): [f"{name}={value}" for name, value in sorted(labels.items())]
            for node in swarm.nodes
            if (labels := node.inner("Spec").text_map("Labels"))
        },
        "Checks": {
            "Ports": [str(port) for port in sorted({site.port for site in sites if not site.host})],
            "Hosts": sorted({site.host for site in sites if site.host}),
        },
        "Differences": plan.differences,
        "Blockers": plan.blockers,
        "Commands": [{"Machine": machine, "Arguments": words} for machine, words in _cluster_commands(inventory)],
    }


def _group_json(group: Group) -> dict[str, Any]:
    mounts = (mount for spec in group.services for mount in mounts_of(spec.task_template))
    return {
        "Members": group.members,
        "State": "blocked" if group.blockers else "stopped in Docker" if group.is_stopped else "ready",
        "Projects": [f"{project.name} on {project.machine}" for project in group.projects if not project.is_standalone],
        "Containers": [f"{project.name} on {project.machine}" for project in group.projects if project.is_standalone],
        "Services": sorted({*(spec.name for spec in group.services), *(s.name for s in group.docker_services)}),
        "Images": sorted({spec.task_template.container_spec.image for spec in group.services}),
        "Networks": [network.name for network in group.networks],
        "Volumes": [
            *sorted(f"{volume.name} on {volume.machine}" for volume in group.volumes),
            *sorted({mount.source for mount in mounts if mount.type is MountType.VOLUME and mount.volume}),
        ],
        "Secrets": group.secrets,
        "Configs": group.configs,
        "Differences": group.differences,
        "Blockers": group.blockers,
    }


def _lines(report: Mapping[str, Any]) -> Iterator[str]:
    for group in report["Groups"]:
        yield f"{', '.join(group['Members'])}: {group['State']}"
        yield from _fields({k: v for k, v in group.items() if k not in ("Members", "State", "Differences", "Blockers")})
        yield from _list("  Will differ:", group["Differences"], "    - ")
        yield from _list("  Cannot move:", group["Blockers"], "    - ")
        yield ""
    commands = (f"on {item['Machine']}: {shlex.join(item['Arguments'])}" for item in report["Commands"])
    for title, lines, prefix in (
        ("Node labels, which are copied:", _fields(report["NodeLabels"]), ""),
        ("Unused, and copied with the last group:", _fields(report["Unused"]), ""),
        ("Unused, and left in Docker:", _fields(report["LeftInDocker"]), ""),
        ("What answers before a switch must answer after it:", _fields(report["Checks"]), ""),
        ("Will differ in general:", report["Differences"], "  - "),
        ("Nothing can be switched yet:", report["Blockers"], "  - "),
        ("Form the cluster, as root; replace TOKEN with the output of the command before it:", commands, "  "),
        ("Stack files (none for blocked groups, jobs, and services without a stack):", report["Files"], "  "),
    ):
        if section := _list(title, lines, prefix):
            yield from (*section, "")
    yield "Docker and pyswarm are unchanged." + ("" if report["Files"] else " With -o DIR, stack files are written.")


def _fields(fields: Mapping[str, Iterable[str]]) -> list[str]:
    return [f"  {f'{name}:':<9} {', '.join(values)}" for name, values in fields.items() if values]


def _list(title: str, items: Iterable[str], prefix: str) -> list[str]:
    lines = [prefix + item for item in items]
    return [title, *lines] if lines else []


def _cluster_commands(inventory: Inventory) -> Iterator[tuple[str, list[str]]]:
    """Yield the commands that give each machine the role, availability and engine labels that it has in Docker."""
    new_hosts = [host for host in inventory.hosts if not host.node_id]
    specs = {node.text("ID"): node.inner("Spec") for node in inventory.swarm.nodes}
    swarms = [host.info.inner("Swarm") for host in inventory.hosts if host.docker_node_id]
    if swarms and not specs:
        return  # none of Docker's managers was named, and `init` would run on a worker
    # Docker opens its data path port, and a worker's manager port, only when it needs them.
    used = {API_PORT, RAFT_PORT, DEFAULT_DATA_PATH_PORT} if swarms else set()
    used.update(*(host.used_ports for host in new_hosts), (s.inner("Cluster").integer("DataPathPort") for s in swarms))
    used.update(p.integer("PublishedPort") for service in inventory.swarm.services for p in service.published_ports)
    # The manager and the data path also use the next port.
    port, raft_port, data_port = (
        next(n for n in count(default, 1000) if used.isdisjoint((n, n + (default != RAFT_PORT))))
        for default in (API_PORT, RAFT_PORT, DEFAULT_DATA_PATH_PORT)
    )
    managers = {node.id: node.manager_status.addr for node in inventory.target.nodes if node.manager_status}
    first = next(((host.name, managers[host.node_id]) for host in inventory.hosts if host.node_id in managers), None)
    if first is None and len(new_hosts) < len(inventory.hosts):
        return  # the cluster exists, but none of its managers was named
    for host in sorted(new_hosts, key=lambda host: not host.info.inner("Swarm").flag("ControlAvailable")):
        swarm = host.info.inner("Swarm")
        address = with_port(swarm.text("NodeAddr"), port) if swarm.text("NodeAddr") else f":{port}"
        flags = [] if address == f":{API_PORT}" else ["--advertise-addr", address]
        flags += [] if raft_port == RAFT_PORT else ["--raft-port", str(raft_port)]
        if (
            host.docker_node_id in specs
            and (availability := specs[host.docker_node_id].text("Availability")) != "active"
        ):
            flags += ["--availability", availability]
        flags += chain.from_iterable(("--label", f"{name}={value}") for name, value in host.engine_labels.items())
        if first is None:
            first = host.name, address if swarm.text("NodeAddr") else f"ADDRESS{address}"
            flags += [] if data_port == DEFAULT_DATA_PATH_PORT else ["--data-path-port", str(data_port)]
            if swarm.inner("Cluster").inner("Spec").inner("EncryptionConfig").flag("AutoLockManagers"):
                flags.append("--autolock")
            yield host.name, ["pyswarm", "init", *flags, *_pool_flags(inventory)]
        else:
            yield first[0], ["pyswarm", "join-token", "-q", "manager" if swarm.flag("ControlAvailable") else "worker"]
            yield host.name, ["pyswarm", "join", *flags, "--token", "TOKEN", first[1]]


def _pool_flags(inventory: Inventory) -> list[str]:
    """Choose a pool without any of Docker's subnets and nodes. Docker allocates upwards from 10.0.0.0."""
    texts = [
        c.text("Subnet") for host in inventory.hosts for n in host.networks for c in n.inner("IPAM").each("Config")
    ]
    texts += (node.inner("Status").text("Addr") for node in inventory.swarm.nodes)
    used = [network for text in texts if text and (network := ip_network(text, strict=False)).version == 4]
    pools = (ip_network(f"10.{second}.0.0/12") for second in range(208, -1, -16))
    pool = next((pool for pool in pools if not any(map(pool.overlaps, used))), None)
    return [] if pool is None else ["--default-addr-pool", str(pool)]


def _write_stack_files(plan: Plan, folder: Path, *, overwrite: bool) -> list[str]:
    stacks = (stack for group in plan.groups if not group.blockers for stack in group.stacks if stack.file_text)
    files = {f"{stack.name}.yaml": _HEADER.format(name=stack.name) + stack.file_text for stack in stacks}
    paths = {folder / name: text for name, text in files.items()}
    for path, text in paths.items():
        if not overwrite and os.path.lexists(path) and not (path.is_file() and path.read_bytes() == text.encode()):
            raise AlreadyExists(
                f"{path} exists and has other content, so no stack file was written",
                remedy="Choose another directory with -o, or replace the files with --overwrite.",
            )
    write_private_files(folder, files)
    return list(map(str, paths))
