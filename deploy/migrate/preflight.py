"""Add to a plan what only the nodes can tell. `plan` and `switch` both call this, and it changes nothing."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from msgspec.structs import replace

from pyswarm.deploy.migrate.docker import guards, holders, swarm
from pyswarm.deploy.migrate.machines import Fleet
from pyswarm.deploy.migrate.plan.records import Group, Inventory, Plan
from pyswarm.deploy.migrate.target import cluster, payloads, standalone, volumes
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, SwarmError
from pyswarm.proto.model.states import NodeState
from pyswarm.worker.conditions.second_writer import listed_name, writable_sources

_MEASURE_SECONDS: Final = 20.0


async def checked_group(fleet: Fleet, inventory: Inventory, plan: Plan, group: Group) -> Group:
    """Return the group with a blocker for each check that fails."""
    if plan.blockers or group.blockers:
        return group
    secrets, configs = plan.payloads_of(group)
    checks: list[Callable[[], Awaitable[None]]] = [
        partial(check_nodes, fleet, group),
        partial(payloads.check_names, fleet, inventory, secrets=secrets, configs=configs),
        partial(volumes.check_can_borrow, fleet, group),
        partial(_check_container_names, fleet, group),
        partial(_check_new_writers, fleet, group),
        partial(cluster.check_placement, fleet.cluster, group, has_node_labels=not plan.node_labels),
    ]
    blockers = []
    for check in checks:
        try:
            await check()
        except SwarmError as error:
            blockers.append(f"{error.message}. {error.remedy}")
    return replace(group, blockers=tuple(blockers))


async def checked_plan(fleet: Fleet, inventory: Inventory, plan: Plan) -> Plan:
    """Check the groups that Docker still runs, and whether `finish` will find space for the volumes."""
    groups = [g if all(swarm.stop_marks(g)) else await checked_group(fleet, inventory, plan, g) for g in plan.groups]
    differences = list(plan.differences)
    for machine in (machine for machine in fleet.machines if machine.node_id):
        try:
            copied = {name for name, volume in (await volumes.volumes_on(machine)).items() if not volume.options}
            used = (v for g in groups for v in g.volumes if v.machine == machine.name and v.name not in copied)
            if directories := {volume.docker.text("Mountpoint") for volume in used}:
                await volumes.check_space(machine, directories, seconds=_MEASURE_SECONDS)
        except SwarmError as error:
            differences.append(f"`finish` needs space for a second copy of the volumes: {error.message}")
    return replace(plan, groups=tuple(groups), differences=tuple(differences))


async def check_nodes(fleet: Fleet, group: Group) -> None:
    """Raise unless every machine that may run the group's containers can be asked whether they have exited."""
    nodes = {node.id: node for node in await fleet.cluster.nodes()}
    for machine in fleet.machines:
        if machine.node_id and (machine.node_id not in nodes or nodes[machine.node_id].status.state != NodeState.READY):
            raise FailedPrecondition(
                f"the pyswarm node on {machine.name} is not ready", remedy="Run `pyswarm doctor` there."
            )
    named = {id for machine in fleet.machines for id in (machine.node_id, machine.docker_node_id)}
    service_ids = [service.id for service in await cluster.services_of(fleet.cluster, group)]
    task_ids = await cluster.unfinished_tasks(fleet.cluster, service_ids)
    unnamed = [
        nodes[id].description.hostname
        for id in await cluster.active_nodes(fleet.cluster, task_ids) & nodes.keys() - named
        if group.volumes or group.blockers or nodes[id].status.state != NodeState.READY
    ]
    tasks = await swarm.active_tasks(fleet, swarm.services_of(group))
    if unnamed := [*unnamed, *({task.text("NodeID") for task in tasks} - named - {""})]:
        raise FailedPrecondition(
            f"tasks of {group.name} may still run on node {', '.join(sorted(unnamed))}",
            remedy="Name that machine with --machine. If it is switched off for good, remove the node with `node rm`.",
        )


async def _check_new_writers(fleet: Fleet, group: Group) -> None:
    """Raise if a member that pyswarm lacks writes switched data. A manual return leaves a group its own record."""
    new = set(group.members) - {s.stack or s.spec.name for s in await cluster.services_of(fleet.cluster, group)}
    new -= {container.name for _, container in await standalone.containers_of(fleet, group)}
    for machine in fleet.machines:
        records = await guards.watched(machine)
        containers = await holders.running_containers(machine) if records else []
        for member, switched_at, record in records:
            for item in containers if group.is_stopped or member not in new else ():
                name, sources = listed_name(item), record.sources & writable_sources(item)
                is_member = bool(new & {name, *item.text_map("Labels").values()})  # labels name its stack or project
                if sources and is_member and item.integer("Created") >= switched_at:
                    raise FailedPrecondition(
                        f"container {name} on {machine.name} writes {min(sources)}, which {member} already uses",
                        remedy="In Docker, remove it and any service that it belongs to, and check the data. If both "
                        f"are meant to write there, run `pyswarm migrate back {member}`, and switch them together.",
                    )


async def _check_container_names(fleet: Fleet, group: Group) -> None:
    for machine, container in await standalone.containers_of(fleet, group):
        if standalone.GROUP_LABEL not in container.labels and not group.is_stopped:
            raise AlreadyExists(
                f"pyswarm already has a container {container.name} on {machine.name}", remedy="Rename one of the two."
            )
