"""Read Docker and pyswarm into an inventory. Nothing here changes either system."""

import asyncio
import posixpath
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress

from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networks import NetworksClient
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.docker.compose import read_projects
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan.records import HOLDER_LABEL, DockerTask, Host, Inventory, Swarm, Target
from pyswarm.deploy.migrate.plan.swarm_specs import docker_service
from pyswarm.proto.errors import NotFound

_UPDATING = ("updating", "paused", "rollback_started")
_SOCKETS_SCRIPT = "cat /proc/net/tcp /proc/net/udp; cat /proc/net/tcp6 /proc/net/udp6 || true"
_BOUND_PORT = re.compile(rb"^ *\d+: \w+:(\w{4}) \w+:0000 ", re.MULTILINE)
"""The local port of a socket that has no peer."""


async def read_inventory(fleet: Fleet) -> Inventory:
    """Raises SwarmError if a machine does not respond."""
    hosts = tuple(await asyncio.gather(*map(_read_host, fleet.machines)))
    manager = fleet.docker_manager
    return Inventory(
        hosts=hosts,
        swarm=Swarm() if manager is None else await _read_swarm(manager, hosts),
        target=Target() if fleet.control is None else await _read_target(fleet.control),
    )


async def _read_host(machine: Machine) -> Host:
    engine, containers = machine.engine, []
    for summary in await engine.get_list("/containers/json", action="list its containers", query={"all": "1"}):
        if HOLDER_LABEL not in summary.text_map("Labels"):
            with suppress(NotFound):  # removed since it was listed
                containers.append(
                    await engine.get(f"/containers/{summary.text('Id')}/json", action="inspect a container")
                )
    sockets = await machine.run("sh", "-c", _SOCKETS_SCRIPT, action="list the ports in use")
    return Host(
        name=machine.name,
        node_id=machine.node_id,
        info=machine.docker_info,
        containers=tuple(containers),
        volumes=(await engine.get("/volumes", action="list its volumes")).each("Volumes"),
        networks=tuple(await engine.get_list("/networks", action="list its networks")),
        used_ports=frozenset(int(port, 16) for port in _BOUND_PORT.findall(sockets)),
        projects=tuple(await read_projects(machine, containers)),
    )


async def _read_swarm(manager: Machine, hosts: Sequence[Host]) -> Swarm:
    nodes, services, tasks, secrets, configs = [
        tuple(await manager.engine.get_list(f"/{kind}", action=f"list the swarm's {kind}"))
        for kind in ("nodes", "services", "tasks", "secrets", "configs")
    ]
    containers = {container.text("Id"): container for host in hosts for container in host.containers}
    by_service = defaultdict(list)
    current = sorted(filter(_is_current, tasks), key=lambda task: (task.integer("Slot"), task.text("NodeID")))
    pending_ids = {task.text("ServiceID") for task in current if not task.text("NodeID")}
    for task in (task for task in current if task.text("NodeID")):
        container_id = task.inner("Status").inner("ContainerStatus").text("ContainerID")
        by_service[task.text("ServiceID")].append(_task(task, containers.get(container_id, JsonObject({}))))
    records = tuple(
        replace(docker_service(service, by_service[id]), has_pending_task=id in pending_ids)
        for id, service in ((service.text("ID"), service) for service in services)
        if HOLDER_LABEL not in service.inner("Spec").text_map("Labels")
    )
    manager_networks = next(host.networks for host in hosts if host.name == manager.name)
    networks = {network.text("Id"): network for network in manager_networks if network.text("Scope") == "swarm"}
    # The swarm's `host` and `bridge` have ids of their own, which Docker does not list.
    for id in sorted({id for service in records for id in service.network_ids} - networks.keys()):
        networks[id] = await manager.engine.get(f"/networks/{id}", action="inspect a network", query={"scope": "swarm"})
    return Swarm(
        nodes=nodes,
        services=records,
        networks=tuple(networks.values()),
        secrets=secrets,
        configs=configs,
        updating=frozenset(s.text("ID") for s in services if s.inner("UpdateStatus").text("State") in _UPDATING),
    )


def _is_current(task: JsonObject) -> bool:
    """Whether a task runs, or is still to run. A job's tasks have the desired state `complete` from the start."""
    has_ended = task.inner("Status").text("State") in ("complete", "shutdown", "failed", "rejected", "orphaned")
    return task.text("DesiredState") in ("ready", "running", "complete") and not has_ended


def _task(task: JsonObject, container: JsonObject) -> DockerTask:
    mounts = task.inner("Spec").inner("ContainerSpec").each("Mounts")
    named = {posixpath.normpath(mount.text("Target")) for mount in mounts if mount.text("Source")}
    return DockerTask(
        docker_node_id=task.text("NodeID"),
        slot=task.integer("Slot"),
        image_id=container.text("Image"),
        anonymous_volumes={
            target: mount.text("Name")
            for mount in container.each("Mounts")
            if mount.text("Type") == "volume" and (target := posixpath.normpath(mount.text("Destination"))) not in named
        },
    )


async def _read_target(control: ControlClient) -> Target:
    return Target(
        nodes=tuple(await control.nodes()),
        services=tuple(row.service for row in await control.services()),
        networks=tuple((await NetworksClient.beside(control).networks()).networks),
        secrets=tuple(await control.secrets()),
        configs=tuple(await control.configs()),
    )
