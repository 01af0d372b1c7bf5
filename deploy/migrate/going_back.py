"""Move groups from pyswarm back to Docker: `pyswarm migrate back`, and the end of a switch that has failed.

The steps are those of switching.py in reverse.
"""

from collections.abc import Sequence
from functools import partial

import click
from msgspec.structs import replace

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.deploy.migrate import probes
from pyswarm.deploy.migrate.docker import compose, swarm
from pyswarm.deploy.migrate.machines import Fleet
from pyswarm.deploy.migrate.plan.checks import changes_since_switch, service_names
from pyswarm.deploy.migrate.plan.records import Group, Plan, Target
from pyswarm.deploy.migrate.plan.sites import Site, find_sites
from pyswarm.deploy.migrate.preflight import check_nodes
from pyswarm.deploy.migrate.state import (
    announced_groups,
    pending_after_wait,
    read_plan,
    running_tasks,
    runs_in_both,
    wait_for_exit,
)
from pyswarm.deploy.migrate.target import cluster, images, standalone, volumes
from pyswarm.proto.errors import FailedPrecondition, SwarmError


async def back(fleet: Fleet, names: Sequence[str], *, force: bool, timeout_seconds: float) -> None:
    """A group that cannot return does not keep the others from it."""
    inventory, plan = await read_plan(fleet)
    sites = find_sites(replace(inventory, target=Target()))  # ports and routes that only pyswarm has cannot return
    await volumes.restore_holders(fleet)
    errors: list[SwarmError] = []
    if error := await removed_from_docker(fleet, plan, names):
        if names:
            raise error
        errors.append(error)
    has_moved = False
    for group in announced_groups(plan, names):
        try:
            has_moved |= await _return_group(fleet, group, sites, force=force, timeout_seconds=timeout_seconds)
        except SwarmError as failure:
            errors.append(failure)
    echo_warnings(f"{other.message}. {other.remedy}" for other in errors[1:])
    if errors:
        raise errors[0]
    if not has_moved:
        echo_warnings(plan.blockers)
        click.echo("Nothing is switched on these machines.")


async def _return_group(
    fleet: Fleet, group: Group, sites: Sequence[Site], *, force: bool, timeout_seconds: float
) -> bool:
    """Return whether it was switched."""
    if any(swarm.stop_marks(group)) or await cluster.markers(fleet.cluster, group) or await runs_in_both(fleet, group):
        await check_can_return(fleet, group, force=force)
        if failure := await move_to_docker(fleet, group, sites, timeout_seconds):
            raise FailedPrecondition(
                f"{group.name} is back in Docker, but {failure}",
                remedy="See `docker logs` or `docker service logs` of the site and of its proxy. To run it in pyswarm "
                f"again, run `pyswarm migrate switch {group.members[0]}`.",
            )
        return True
    if await cluster.services_of(fleet.cluster, group):
        echo_warnings([f"both systems have services of {group.name}; if they share data, stop one side yourself"])
        return False
    await standalone.remove(fleet, group, only_unstarted=True)
    if await volumes.has_only_unused_binds(fleet, group):
        click.echo(f"Releasing the volumes of {group.name}, which an unfinished switch has borrowed")
        await volumes.release(fleet, group)
    return False


async def removed_from_docker(fleet: Fleet, plan: Plan, names: Sequence[str]) -> FailedPrecondition | None:
    """Return the error for the selected groups that run on Docker's volumes, but were removed or pruned there."""
    borrowed = [volume for _, listing in await volumes.borrowed_volumes(fleet) for volume in listing]
    removed = {volume.labels[volumes.BORROWER_LABEL] for volume in borrowed if volume.containers}
    removed -= {member for group in plan.groups for member in group.members}
    if plan.blockers or not (selected := sorted(removed.intersection(names or removed))):
        return None
    return FailedPrecondition(
        f"{', '.join(selected)} runs in pyswarm, and cannot go back: it was removed or pruned in Docker",
        remedy="`pyswarm migrate finish` still copies its data. To return anyway, remove it from pyswarm and wait "
        f"until its containers have exited. Then run `{compose.guard_removal(selected[0])}` and deploy your own "
        "files in Docker, on the nodes with the data. Anonymous volumes then start empty.",
    )


async def check_can_return(fleet: Fleet, group: Group, *, force: bool) -> None:
    await check_nodes(fleet, group)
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
    changes = [*changes_since_switch(group, services), *await _check_containers(fleet, group)]
    if changes and not force:
        raise FailedPrecondition(
            f"Docker's services and containers lack what was changed in pyswarm: {'; '.join(changes)}",
            remedy="Undo the changes. If the old definitions work with the current data, `back --force` discards them.",
        )
    overlays = await swarm.network_names(fleet)
    try:
        for project in group.projects:
            await compose.check_networks(fleet.machine(project.machine), project, overlays)
        ours = {service.spec.name: service.spec.task_template.container_spec.image for service in services}
        await images.restore_images(fleet, group, ours)
    except FailedPrecondition as error:
        if not force:
            raise
        echo_warnings([error.message])


async def _check_containers(fleet: Fleet, group: Group) -> list[str]:
    """Raise if pyswarm has a container of the group that Docker lacks. Return those that were replaced in pyswarm."""
    names, changed = group.standalone_projects, []
    for machine in (machine for machine in fleet.machines if machine.node_id):
        used = {volume.name for volume in group.volumes if volume.machine == machine.name}
        for container in await standalone.containers_on(machine):
            subject = f"container {container.name} on {machine.name}"
            if (machine.name, container.name) in names:
                is_replaced = container.labels.get(standalone.IMAGE_LABEL) != container.image_id
                changed += [f"{subject} (replaced)"] * is_replaced
            elif container.state in standalone.RUNNING_STATES and (
                container.labels.get(standalone.GROUP_LABEL) in group.members
                or any(source in used for source, _ in container.mounts)
            ):
                raise FailedPrecondition(
                    f"{subject} belongs to {group.name} or uses its volumes, and Docker lacks it, as after a prune",
                    remedy="Stop it with `pyswarm stop`. After `back`, run it in Docker again; `pyswarm inspect` "
                    "shows its settings.",
                )
    return changed


async def _record_container_states(fleet: Fleet, group: Group) -> None:
    """A container that has ended or was stopped in pyswarm is not run again, and one that was started there is."""
    projects = group.standalone_projects
    for machine, container in await standalone.containers_of(fleet, group):
        project = projects[machine.name, container.name]
        if container.state != "created":
            await compose.record_state(machine, project, ran=container.state in standalone.RUNNING_STATES)


async def move_to_docker(fleet: Fleet, group: Group, sites: Sequence[Site], timeout_seconds: float) -> str:
    """Return "", or a message with the sites that no longer answer. A marker's earlier answers replace `sites`."""
    client = fleet.cluster
    runtimes = {machine.name: await machine.clients.containers() for machine in fleet.machines if machine.node_id}
    answers = await cluster.marked_answers(client, group)
    if not await cluster.markers(client, group):  # during a switch, an exit is a failure and not the user's wish
        answers = await probes.working_sites(fleet, sites)
        await _record_container_states(fleet, group)
    await swarm.open_connections(fleet, group)
    await cluster.mark(client, group, answers)
    click.echo(f"Stopping in pyswarm: {group.name}")
    await standalone.remove(fleet, group)
    await cluster.remove(client, group)
    # A task does not name its service once that is removed, so the tasks of other groups count too.
    task_ids = await cluster.unfinished_tasks(client)

    async def still_running() -> list[str]:
        return [
            *await cluster.running_containers(runtimes, group),
            *await running_tasks(fleet, task_ids),
            *await swarm.still_running(fleet, group, only_stopped_services=True),
        ]

    await wait_for_exit("pyswarm", group, still_running)
    click.echo(f"Starting in Docker: {group.name}")
    waiting = [service.name for service in group.docker_services if service.is_stopped and service.due_at]
    echo_warnings(f"{name} runs now: Docker cannot resume a restart delay" for name in waiting)
    failed = await swarm.start(fleet, group)
    not_running = partial(swarm.not_running, fleet, swarm.services_of(group))
    waiting = await pending_after_wait(not_running, timeout_seconds, interval_seconds=0.5)
    await volumes.release(fleet, group)
    await cluster.unmark(client, group)
    if down := waiting + failed:
        raise FailedPrecondition(
            f"{group.name} is back in Docker, but {', '.join(down)} is not running there",
            remedy=f"See `docker service ps --no-trunc {down[0]}`. For a container, see `docker logs {down[0]}`, and "
            "start it if it may run again.",
        )
    if not (failure := await probes.wait_for_answers(fleet, answers, timeout_seconds)):
        click.echo(f"Switched back {group.name} to Docker")
    return failure
