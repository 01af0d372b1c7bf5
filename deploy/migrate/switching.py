"""Move groups from Docker to pyswarm and back, so that their containers never run in both.

Both directions stop one side, wait until its containers have exited on every machine, and start the other. Each step
looks at the current state and skips what is done, so either command can follow an interruption of either.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Final

import click

from pyswarm.cli.client.containers import connect_containers
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.records import StackDeploy
from pyswarm.common.retry import poll
from pyswarm.deploy.migrate.docker import compose, swarm
from pyswarm.deploy.migrate.machines import Fleet
from pyswarm.deploy.migrate.plan.checks import (
    changes_since_switch,
    check_not_finishing,
    missing_stacks,
    select_groups,
    service_names,
)
from pyswarm.deploy.migrate.plan.planning import make_plan
from pyswarm.deploy.migrate.plan.records import Group, Inventory, Plan
from pyswarm.deploy.migrate.reading import read_inventory
from pyswarm.deploy.migrate.target import cluster, images, payloads, volumes
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.states import NodeState

HEALTH_SECONDS: Final = 120
_EXIT_SECONDS: Final = 60.0
"""How long containers may take to exit, beyond their grace period."""
_POLL_SECONDS: Final = 0.1
_PREPARE_ATTEMPTS: Final = 3


async def switch(fleet: Fleet, names: Sequence[str], *, sources: Mapping[str, Path], timeout_seconds: float) -> None:
    inventory, plan = await _read_plan(fleet)
    await volumes.restore_holders(fleet)
    if names:
        await _check_still_in_docker(fleet, plan, names)
    for group in _select(plan, names):
        # This precedes the blockers: a deploy of a new image causes one, and both systems write until it is reverted.
        if not await cluster.markers(fleet.cluster, group) and await _runs_in_both(fleet, group):
            await swarm.revert_deploy(fleet, group)
            _, plan = await _read_plan(fleet)
    groups = [group for group in select_groups(plan, names) if not await _is_switched(fleet, group)]
    _check_blockers(plan, groups)
    for group in select_groups(plan, names):
        if group not in groups:
            await volumes.borrow_again(fleet, group)
    if groups and (copied := sorted(sources.keys() & {secret.spec.name for secret in inventory.target.secrets})):
        remedy = "To replace one that no service uses yet, remove it with `pyswarm secret rm` and switch again."
        echo_warnings([f"--secret-source is ignored for secrets that pyswarm has: {', '.join(copied)}. {remedy}"])
    await cluster.add_node_labels(fleet.cluster, plan.node_labels)
    for group in groups:
        await _switch_group(fleet, group, sources, timeout_seconds)
    if groups:
        click.echo("Until `pyswarm migrate finish`, do not deploy these in Docker.")
        if any(group.volumes for group in groups):
            click.echo("Leave Docker's pyswarm-holds-* containers running: they keep a prune from deleting the data.")
        if any(group.projects for group in groups):
            click.echo("Do not prune Docker's containers or networks: `back` needs those of the Compose projects.")
    else:
        click.echo("Nothing is left to switch.")


async def back(fleet: Fleet, names: Sequence[str], *, force: bool, timeout_seconds: float) -> None:
    _, plan = await _read_plan(fleet)
    await volumes.restore_holders(fleet)
    await _check_still_in_docker(fleet, plan, names)
    groups = []
    for group in _select(plan, names):
        if (
            any(swarm.stop_marks(group))
            or await cluster.markers(fleet.cluster, group)
            or await _runs_in_both(fleet, group)
        ):
            await _check_can_return(fleet, group, force=force)
            groups.append(group)
        elif await cluster.services_of(fleet.cluster, group):
            echo_warnings([f"both systems have services of {group.name}; if they share data, stop one side yourself"])
        elif await volumes.has_only_unused_binds(fleet, group):
            click.echo(f"Releasing the volumes of {group.name}, which an unfinished switch has borrowed")
            await volumes.release(fleet, group)
    for group in groups:
        await _move_to_docker(fleet, group, timeout_seconds)
    if not groups:
        echo_warnings(plan.blockers)
        click.echo("Nothing is switched on these machines.")


async def check_switched(fleet: Fleet, group: Group) -> None:
    """Raise unless the group is stopped in Docker, and is or becomes healthy in pyswarm."""
    if not await _is_switched(fleet, group):
        raise FailedPrecondition(
            f"{group.name} is not switched, or runs in Docker again",
            remedy=f"Run `pyswarm migrate switch {group.members[0]}` first, or remove it from Docker.",
        )
    await cluster.wait_until_healthy(fleet.cluster, group, timeout_seconds=HEALTH_SECONDS, is_quiet=True)


async def _switch_group(fleet: Fleet, selected: Group, sources: Mapping[str, Path], timeout_seconds: float) -> None:
    click.echo(f"Preparing {selected.name}")
    if await cluster.markers(fleet.cluster, selected):
        # After an interrupted `back`, Docker's tasks may not have the containers that show their images yet.
        starting = [service for service in swarm.services_of(selected) if not service.is_stopped]
        await _pending_after_wait(partial(swarm.not_running, fleet, starting), timeout_seconds)
    group, deploys = await _prepare(fleet, selected.members[0], sources)
    echo_warnings(group.differences)
    if deploys:
        # After an interrupted `back` or a `stack rm`, the earlier tasks may still have the data open.
        task_ids = await cluster.unfinished_tasks(fleet.cluster)
        await _wait_for_exit("pyswarm", group, partial(_running_tasks, fleet, task_ids))
    if not await cluster.services_of(fleet.cluster, group):
        await cluster.mark(fleet.cluster, group)
    # Without a marker the group was switched earlier, and someone has started it in Docker again.
    may_switch_back = bool(await cluster.markers(fleet.cluster, group))
    try:
        await _move_to_pyswarm(fleet, group, deploys, timeout_seconds)
    except SwarmError as error:
        if not may_switch_back:
            raise
        raise await _switch_back_after(error, fleet, group, timeout_seconds) from error
    await cluster.unmark(fleet.cluster, group)
    click.echo(f"Switched {group.name} to pyswarm")
    deployed = {service.spec.name for service in await cluster.services_of(fleet.cluster, group)}
    echo_warnings(
        f"{name} now runs in neither system, because its stack was switched without it. To add it, deploy the "
        "stack file from `pyswarm migrate plan -o DIR`"
        for name in sorted(service_names(group) - deployed)
    )


async def _read_plan(fleet: Fleet) -> tuple[Inventory, Plan]:
    inventory = await read_inventory(fleet)
    check_not_finishing(inventory)
    return inventory, make_plan(inventory)


def _select(plan: Plan, names: Sequence[str]) -> list[Group]:
    groups = select_groups(plan, names)
    if names and (added := [member for group in groups for member in group.members if member not in names]):
        click.echo(f"Also moving {', '.join(added)}, because of shared networks or volumes")
    return groups


async def _is_switched(fleet: Fleet, group: Group) -> bool:
    return (
        all(swarm.stop_marks(group))
        and not await cluster.markers(fleet.cluster, group)
        and not missing_stacks(group, await cluster.services_of(fleet.cluster, group))
        and not await swarm.still_running(fleet, group)
    )


async def _runs_in_both(fleet: Fleet, group: Group) -> bool:
    """Whether the group was switched and then deployed in Docker again, which erases the labels.

    Services that merely have the same names have borrowed no volume. If there is none to borrow, the image decides.
    """
    specs = [service.spec for service in await cluster.services_of(fleet.cluster, group)]
    if all(swarm.stop_marks(group)) or not specs:
        return False
    images = {image.reference for image in group.images}
    has_same_image = any(spec.task_template.container_spec.image.partition("@")[0] in images for spec in specs)
    return await volumes.has_borrowed(fleet, group) or (has_same_image and not group.volumes)


def _check_blockers(plan: Plan, groups: Sequence[Group]) -> None:
    if blockers := [*plan.blockers, *(blocker for group in groups for blocker in group.blockers)]:
        raise FailedPrecondition(
            "cannot switch:" + "".join(f"\n- {blocker}" for blocker in blockers),
            remedy="Resolve this, or name only the stacks that `pyswarm migrate plan` shows as ready.",
        )


async def _current_group(fleet: Fleet, member: str) -> tuple[Inventory, Plan, Group]:
    inventory, plan = await _read_plan(fleet)
    return inventory, plan, select_groups(plan, [member])[0]


async def _prepare(fleet: Fleet, member: str, sources: Mapping[str, Path]) -> tuple[Group, list[StackDeploy]]:
    """Do everything slow while Docker still runs the group. Start over if its tasks were replaced meanwhile."""
    inventory, plan, group = await _current_group(fleet, member)
    for _ in range(_PREPARE_ATTEMPTS):
        _check_blockers(plan, [group])
        await _check_nodes(fleet, group)
        secrets, configs = group.secrets, group.configs
        if all(all(swarm.stop_marks(other)) for other in plan.groups if other is not group):
            secrets, configs = secrets + plan.unused_secrets, configs + plan.unused_configs
        await payloads.copy_payloads(fleet, inventory, secrets=secrets, configs=configs, sources=sources)
        await images.copy_images(fleet, group)
        await volumes.borrow(fleet, group)
        deploys = await cluster.prepare(fleet, group)
        prepared = _fingerprint(group)
        inventory, plan, group = await _current_group(fleet, member)
        if _fingerprint(group) == prepared and not (plan.blockers or group.blockers):
            return group, deploys
    raise FailedPrecondition(
        f"{group.name} keeps changing in Docker", remedy="Switch when its services run steadily: `docker service ls`."
    )


def _fingerprint(group: Group) -> object:
    return group.services, {(volume.machine, volume.name, volume.docker.text("Name")) for volume in group.volumes}


async def _check_nodes(fleet: Fleet, group: Group) -> None:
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


async def _move_to_pyswarm(fleet: Fleet, group: Group, deploys: Sequence[StackDeploy], timeout_seconds: float) -> None:
    await swarm.open_connections(fleet, group)
    click.echo(f"Stopping in Docker: {group.name}")
    await swarm.stop(fleet, group)
    await _wait_for_exit("Docker", group, lambda: swarm.still_running(fleet, group))
    click.echo(f"Starting in pyswarm: {group.name}")
    await cluster.start(fleet.cluster, deploys)
    click.echo(f"Waiting for {group.name} to become healthy")
    await cluster.wait_until_healthy(fleet.cluster, group, timeout_seconds=timeout_seconds, is_quiet=False)


async def _switch_back_after(error: SwarmError, fleet: Fleet, group: Group, timeout_seconds: float) -> SwarmError:
    """Return the error to report."""
    echo_stderr(f"Switching back, because the switch failed: {error.message}")
    try:
        _, _, group = await _current_group(fleet, group.members[0])
        await _check_can_return(fleet, group, force=False)
        await _move_to_docker(fleet, group, timeout_seconds)
    except SwarmError as second:
        return FailedPrecondition(
            f"{group.name} may be down: the switch failed, and so did the switch back: {second.message}",
            remedy=f"{second.remedy}\nThen run `pyswarm migrate back` or `pyswarm migrate switch`.".lstrip(),
        )
    return FailedPrecondition(f"{group.name} runs in Docker again: {error.message}", remedy=error.remedy)


async def _check_still_in_docker(fleet: Fleet, plan: Plan, names: Sequence[str]) -> None:
    """Raise if a selected group runs on Docker's volumes, but was removed or pruned there."""
    borrowed = [volume for _, listing in await volumes.borrowed_volumes(fleet) for volume in listing]
    removed = {volume.labels[volumes.BORROWER_LABEL] for volume in borrowed if volume.containers}
    removed -= {member for group in plan.groups for member in group.members}
    if not plan.blockers and (selected := removed.intersection(names or removed)):
        raise FailedPrecondition(
            f"{', '.join(sorted(selected))} runs in pyswarm, and cannot go back: it was removed or pruned in Docker",
            remedy="Name only the others; `pyswarm migrate finish` still copies its data. To return anyway, remove it "
            "from pyswarm, wait until its containers have exited, and deploy your own files in Docker on the nodes "
            "with the data. Anonymous volumes then start empty.",
        )


async def _check_can_return(fleet: Fleet, group: Group, *, force: bool) -> None:
    await _check_nodes(fleet, group)
    await volumes.check_borrowed(fleet, group)
    services = await cluster.services_of(fleet.cluster, group)
    if added := {service.spec.name for service in services} - service_names(group):
        raise FailedPrecondition(
            f"{', '.join(sorted(added))} belongs to {group.name} or uses its volumes, and does not exist in Docker",
            remedy="Save its definition, remove it with `pyswarm service rm`, and run the command again.",
        )
    stopped = {service.name for service in group.docker_services if service.is_stopped}
    if not force and stopped - {spec.name for spec in group.services}:
        raise FailedPrecondition(
            "cannot check that Docker has the current data:" + "".join(f"\n- {text}" for text in group.blockers),
            remedy="Name every machine. If one is lost for good, `back --force` continues without its data.",
        )
    if not force and (changes := list(changes_since_switch(group, services))):
        raise FailedPrecondition(
            f"Docker's services lack what was changed in pyswarm: {'; '.join(changes)}",
            remedy="Undo the changes. If the old definitions work with the current data, `back --force` discards them.",
        )
    try:
        for project in group.projects:
            await compose.check_networks(fleet.machine(project.machine), project)
        await images.restore_images(fleet, group)
    except FailedPrecondition as error:
        if not force:
            raise
        echo_warnings([error.message])


async def _move_to_docker(fleet: Fleet, group: Group, timeout_seconds: float) -> None:
    client = fleet.cluster
    async with AsyncExitStack() as stack:
        nodes = [machine for machine in fleet.machines if machine.node_id]
        runtimes = {m.name: await stack.enter_async_context(connect_containers(m.settings)) for m in nodes}
        if users := await cluster.running_containers(runtimes, group, only_standalone=True):
            raise FailedPrecondition(f"{users[0]} uses a volume of {group.name}", remedy="Stop it with `pyswarm stop`.")

        await swarm.open_connections(fleet, group)
        await cluster.mark(client, group)
        click.echo(f"Stopping in pyswarm: {group.name}")
        await cluster.remove(client, group)
        # A task does not name its service once that is removed, so the tasks of other groups count too.
        task_ids = await cluster.unfinished_tasks(client)

        async def still_running() -> list[str]:
            return [
                *await cluster.running_containers(runtimes, group),
                *await _running_tasks(fleet, task_ids),
                *await swarm.still_running(fleet, group, only_stopped_services=True),
            ]

        await _wait_for_exit("pyswarm", group, still_running)
    click.echo(f"Starting in Docker: {group.name}")
    await swarm.start(fleet, group)
    waiting = await _pending_after_wait(lambda: swarm.not_running(fleet, swarm.services_of(group)), timeout_seconds)
    await volumes.release(fleet, group)
    await cluster.unmark(client, group)
    if waiting:
        raise FailedPrecondition(
            f"{group.name} is back in Docker, but {', '.join(waiting)} is not running after {timeout_seconds:g} s",
            remedy=f"See `docker service ps --no-trunc {waiting[0]}`.",
        )
    click.echo(f"Switched back {group.name} to Docker")


async def _running_tasks(fleet: Fleet, task_ids: Sequence[str]) -> list[str]:
    return [f"a task on node {id}" for id in await cluster.active_nodes(fleet.cluster, task_ids)]


async def _wait_for_exit(system: str, group: Group, still_running: Callable[[], Awaitable[list[str]]]) -> None:
    grace_seconds = max((s.task_template.container_spec.stop_grace_period_seconds for s in group.services), default=0)
    if running := await _pending_after_wait(still_running, grace_seconds + _EXIT_SECONDS):
        raise FailedPrecondition(
            f"{group.name} has not stopped in {system}; still running: {', '.join(running)}",
            remedy="When that has exited, run the same command again.",
        )


async def _pending_after_wait(pending: Callable[[], Awaitable[list[str]]], timeout_seconds: float) -> list[str]:
    """Return what is still pending at the timeout, or else an empty list."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + timeout_seconds
    remaining: list[str] = []

    async def is_over() -> bool:
        remaining[:] = await pending()
        return not remaining or loop.time() >= deadline

    # `asyncio.timeout` could cancel the first check, and the empty list would then mean that nothing runs.
    await poll(is_over, interval_seconds=_POLL_SECONDS)
    return remaining
