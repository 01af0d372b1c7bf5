"""Create and remove a group's services in pyswarm, and find out what still runs there."""

import asyncio
import hashlib
import sys
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.tasks.containers import ContainersClient
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.services.image_pinning import pin_stack_images
from pyswarm.cli.library.waits.services import follow, prepare_goal
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.records import StackDeploy
from pyswarm.common.clients.image_pinning import ALWAYS
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.deploy.migrate.machines import Fleet
from pyswarm.deploy.migrate.plan.checks import is_periodic, missing_stacks, service_names, services_in_group
from pyswarm.deploy.migrate.plan.records import MARKER_PREFIX, Group
from pyswarm.deploy.migrate.plan.sites import Answer
from pyswarm.deploy.migrate.plan.translation import with_container
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound
from pyswarm.proto.model.networks import BUILT_IN
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.spec import ConfigSpec, ServiceSpec
from pyswarm.proto.model.states import TaskState


async def services_of(client: ControlClient, group: Group) -> list[Service]:
    return services_in_group(group, [row.service for row in await client.services()])


async def markers(client: ControlClient, group: Group) -> list[str]:
    """Return the names of the configs that mark an unfinished `switch` or `back` of the group."""
    names = set(map(_marker_name, group.members))
    return [config.spec.name for config in await client.configs() if config.spec.name in names]


async def mark(client: ControlClient, group: Group, answers: Sequence[Answer]) -> None:
    """The marker stores what answered before the move, for a later run that finds the group stopped."""
    with suppress(AlreadyExists):
        await client.create_config(ConfigSpec(_marker_name(group.main_member), data=msgspec.json.encode(answers)))


async def marked_answers(client: ControlClient, group: Group) -> list[Answer]:
    """The marker of version 0.4.0 has the group's name instead."""
    names = await markers(client, group)
    texts = [config.spec.data for config in await client.configs(names)] if names else []
    return [answer for text in texts if text[:1] == b"[" for answer in msgspec.json.decode(text, type=list[Answer])]


async def unmark(client: ControlClient, group: Group) -> None:
    for name in await markers(client, group):
        await client.remove_config(name)


def _marker_name(member: str) -> str:
    return MARKER_PREFIX + hashlib.sha256(member.encode()).hexdigest()[:12]


async def add_node_labels(client: ControlClient, labels: Mapping[str, Mapping[str, str]]) -> None:
    for node_id, added in labels.items():
        node = await client.node(node_id)
        if not added.items() <= node.spec.labels.items():
            await client.update_node(node, replace(node.spec, labels={**node.spec.labels, **added}))


async def prepare(fleet: Fleet, group: Group, copies: Mapping[str, str]) -> list[StackDeploy]:
    """Create the group's networks, and return the deploys that are missing, after a dry run of each.

    `copies` replace the images that the nodes cannot pull.
    """
    client, manager = fleet.cluster, next(machine for machine in fleet.machines if machine.is_manager)
    for network in group.networks:
        with suppress(AlreadyExists):
            echo_warnings((await NetworksClient.beside(client).create(network))[1])
    deploys = []
    for stack in missing_stacks(group, await services_of(client, group)):
        images = (spec.task_template.container_spec.image for spec in stack.services)
        specs = tuple(with_container(s, image=copies.get(i, i)) for s, i in zip(stack.services, images, strict=True))
        specs = await pin_stack_images(manager.settings, client, specs, (), when=ALWAYS)
        deploys.append(StackDeploy(stack.name, specs, networks=stack.networks))
        await _dry_run(client, deploys[-1])
    return deploys


async def check_placement(client: ControlClient, group: Group, *, has_node_labels: bool) -> None:
    """Raise unless the nodes can run the services, leaving out what `switch` has yet to copy."""

    def bare(spec: ServiceSpec) -> ServiceSpec:
        task = with_container(spec, secrets=(), configs=()).task_template
        constraints = tuple(c for c in task.placement.constraints if has_node_labels or not c.startswith("node.labels"))
        networks = tuple(network for network in task.networks if network.network_name in BUILT_IN)
        task = replace(task, networks=networks, placement=replace(task.placement, constraints=constraints))
        return replace(spec, task_template=task, depends_on=())

    for stack in missing_stacks(group, await services_of(client, group)):
        await _dry_run(client, StackDeploy(stack.name, tuple(map(bare, stack.services))))


async def _dry_run(client: ControlClient, deploy: StackDeploy) -> None:
    name = deploy.name or "pyswarm-migrate"
    labelled = [replace(spec, labels={**spec.labels, STACK_LABEL: name}) for spec in deploy.services]
    for service in (await client.plan_deploy(replace(deploy, name=name, services=labelled))).services:
        if reason := next((task.why_not for task in service.tasks if not task.node), ""):
            raise FailedPrecondition(
                f"no pyswarm node can run {service.change.name}: {reason}",
                remedy="Change the nodes, or the service in Docker, and switch again.",
            )


async def start(client: ControlClient, deploys: Sequence[StackDeploy]) -> None:
    for deploy in deploys:
        if deploy.name:
            echo_warnings((await client.deploy_stack(deploy)).warnings)
        else:
            for spec in deploy.services:
                await client.create_service(spec)


async def wait_until_healthy(client: ControlClient, group: Group, *, timeout_seconds: float, is_quiet: bool) -> None:
    """Tasks may crash until the timeout: under Swarm, programs commonly do so until their database is up."""
    goals: list[Goal] = [
        replace(await prepare_goal(client, service.id, service.spec.name), tolerates_crashes=True)
        for service in await services_of(client, group)
        if not is_periodic(service.spec)
    ]
    try:
        async with asyncio.timeout(timeout_seconds):
            echo_warnings(await follow(client, goals, Reporter(sys.stdout, is_quiet=is_quiet).show) if goals else ())
    except TimeoutError:
        task_list = await client.tasks(service_ids=[goal.service_id for goal in goals])
        names = {goal.service_id: goal.name for goal in goals}
        tasks = sorted(task_list.tasks, key=lambda task: task.status.timestamp)
        errors = {names[task.service_id]: task.status.err for task in tasks if task.status.err}
        raise FailedPrecondition(
            f"{group.name} did not become healthy in pyswarm within {timeout_seconds:g} s"
            + "".join(f"\n{name}: {error}" for name, error in errors.items()),
            remedy="Raise --timeout, or watch `pyswarm service logs --follow` during the next switch.",
        ) from None


async def remove(client: ControlClient, group: Group) -> None:
    for stack in (stack for stack in group.stacks if stack.name):
        with suppress(NotFound):
            await client.remove_stack(stack.name)
    for service in await services_of(client, group):
        await client.remove_service(service.id)


async def unfinished_tasks(client: ControlClient, service_ids: Collection[str] = ()) -> list[str]:
    """Return the ids of the tasks that run or may still start, of these services and of any that was removed.

    It lists all tasks, because the managers cannot select by a removed service. Poll with `active_nodes` instead.
    """
    task_list = await client.tasks()
    return [
        task.id
        for task in task_list.tasks
        if task.state <= TaskState.RUNNING
        and (task.service_id in service_ids or task.service_id not in task_list.services)
    ]


async def active_nodes(client: ControlClient, task_ids: Sequence[str]) -> set[str]:
    """Return the nodes that run one of these tasks."""
    tasks = (await client.tasks(ids=task_ids)).tasks if task_ids else ()
    return {task.node_id for task in tasks if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING}


async def running_containers(runtimes: Mapping[str, ContainersClient], group: Group) -> list[str]:
    """Describe the containers that run the group's services or use its volumes. `runtimes` is by machine."""
    names, volumes = service_names(group), {(volume.machine, volume.name) for volume in group.volumes}
    return [
        f"container {container.name} on {machine}"
        for machine, runtime in runtimes.items()
        for container in await runtime.containers()
        if container.state != "exited" and not (container.is_standalone and container.state == "created")
        if container.labels.get("com.docker.swarm.service.name") in names
        or any((machine, source) in volumes for source, _ in container.mounts)
    ]
