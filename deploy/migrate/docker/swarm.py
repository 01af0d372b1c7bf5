"""Stop and start a group's services and containers in Docker, and find out what still runs there."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

import click

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.docker import compose, guards
from pyswarm.deploy.migrate.docker.holders import running_containers
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan import swarm_specs
from pyswarm.deploy.migrate.plan.compose_containers import is_stopped
from pyswarm.deploy.migrate.plan.records import HEAD_START_SECONDS, DockerService, Group
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.worker.docker.engine.errors import EngineFailure

_ACTIVE_STATES: Final = ("assigned", "accepted", "preparing", "ready", "starting", "running")
_UPDATE_ATTEMPTS: Final = 3


def services_of(group: Group) -> list[DockerService]:
    """Jobs are left alone, because every update runs them again."""
    return [service for service in group.docker_services if not service.is_job]


def stop_marks(group: Group) -> list[bool]:
    """Return for each service and project whether `switch` has stopped it."""
    return [*(service.is_stopped for service in services_of(group)), *map(is_stopped, group.projects)]


async def open_connections(fleet: Fleet, group: Group) -> None:
    """A project's containers are stopped and started in parallel, and each new connection starts a relay process."""
    for project in group.projects:
        engine = fleet.machine(project.machine).engine
        await asyncio.gather(*(engine.get("/version", action="report its version") for _ in project.containers[:4]))


async def stop(fleet: Fleet, group: Group) -> None:
    """Stop the group. The services' containers exit later."""
    # A run that swarm-cronjob has just started fails the switch, which had better happen before anything is stopped.
    for service in sorted(services_of(group), key=lambda service: not service.is_cronjob):

        def stopped(current: JsonObject, service: DockerService = service) -> dict[str, Any] | None:
            record = swarm_specs.docker_service(current, service.tasks)
            if not record.is_stopped and record.spec.sent != service.spec.sent:
                raise FailedPrecondition(f"service {service.name} was changed in Docker during the switch")
            return None if record.is_stopped else swarm_specs.stopped_spec(service)

        await _update(fleet, service, stopped)
    await asyncio.gather(*(compose.stop_project(fleet.machine(project.machine), project) for project in group.projects))


async def guard(fleet: Fleet, group: Group, *, is_repair: bool = False) -> None:
    """Keep Docker from starting the stopped group. A second update leaves `docker service rollback` a stopped spec."""

    def unchanged(current: JsonObject) -> dict[str, Any] | None:
        now, before = (swarm_specs.LABEL in current.inner(key).text_map("Labels") for key in ("Spec", "PreviousSpec"))
        return dict(current.inner("Spec").sent) if now and not before else None

    for service in services_of(group):
        await _update(fleet, service, unchanged)
    for project in group.projects:
        await guards.guard(fleet.machine(project.machine), project)
    await asyncio.gather(*(guards.watch(machine, group, is_repair=is_repair) for machine in fleet.machines))


async def stopped_containers(fleet: Fleet, group: Group) -> set[tuple[str, str]]:
    """Return the machine and the name of each standalone container that ran until `stop`."""
    return {
        key
        for key, project in group.standalone_projects.items()
        for container in await compose.current_containers(fleet.machine(project.machine), project)
        if container.ran
    }


async def revert_deploy(fleet: Fleet, group: Group) -> None:
    """Undo a deploy in Docker since the switch. Only the previous spec still records which volumes have the data."""

    def previous(current: JsonObject) -> dict[str, Any] | None:
        now, before = (swarm_specs.LABEL in current.inner(key).text_map("Labels") for key in ("Spec", "PreviousSpec"))
        if now or not before:
            return None
        click.echo(f"Reverting Docker's service {current.inner('Spec').text('Name')}: it was updated after the switch")
        return dict(current.inner("PreviousSpec").sent)

    for service in services_of(group):
        await _update(fleet, service, previous)


async def start(fleet: Fleet, group: Group) -> list[str]:
    """Undo `stop`, for the services and projects that it reached. Name the containers that have failed for good."""
    nodes = await _manager(fleet).engine.get_list("/nodes", action="list the nodes") if services_of(group) else []
    volumes = {volume.docker.text("Name") for volume in group.volumes}

    def restored(current: JsonObject) -> dict[str, Any] | None:
        if swarm_specs.LABEL not in current.inner("Spec").text_map("Labels"):
            return None
        service = swarm_specs.docker_service(current, ())
        spec = swarm_specs.restored_spec(service, volumes, [node.text("ID") for node in nodes])
        if spec["TaskTemplate"] != service.spec.value("TaskTemplate"):
            click.echo(f"Service {service.name} gets the constraints and mounts that keep it with its data")
        return spec

    await asyncio.gather(*(guards.unwatch(machine, group) for machine in fleet.machines))
    for service in services_of(group):
        await _update(fleet, service, restored)
    for project in group.projects:
        await guards.remove_guards(fleet.machine(project.machine), project)
    # A container is younger than those that it has links to, or whose namespaces it shares.
    standalone = sorted(group.standalone_projects.values(), key=lambda project: project.containers[0].text("Created"))
    batches = ([project for project in group.projects if not project.is_standalone], *([item] for item in standalone))
    failed, head_start_seconds = list[list[str]](), HEAD_START_SECONDS
    for index, batch in enumerate(filter(None, batches)):
        containers = [c for each in batch for c in await compose.current_containers(fleet.machine(each.machine), each)]
        if (index or group.docker_services) and any(container.gets_one_attempt for container in containers):
            await asyncio.sleep(head_start_seconds)
            head_start_seconds = 0
        failed += await asyncio.gather(*(compose.start_project(fleet.machine(each.machine), each) for each in batch))
    return [name for names in failed for name in names]


async def _update(fleet: Fleet, service: DockerService, edit: Callable[[JsonObject], dict[str, Any] | None]) -> None:
    """Write the spec that `edit` returns for the current service. Docker reports a lost race like any other failure."""
    engine, path = _manager(fleet).engine, f"/services/{service.id}"
    # With an older API version, Docker drops the fields that are newer than it.
    newest = _manager(fleet).docker_api_version
    action = f"update service {service.name}"
    for attempts_left in reversed(range(_UPDATE_ATTEMPTS)):
        current = await engine.get(path, action=f"inspect service {service.name}")
        if (spec := edit(current)) is None:
            return
        query = {"version": str(current.inner("Version").integer("Index"))}
        try:
            await engine.call("POST", f"{path}/update", action=action, query=query, body=spec, version=newest)
        except EngineFailure:
            if not attempts_left:
                raise
        else:
            return


async def active_tasks(fleet: Fleet, services: list[DockerService]) -> list[JsonObject]:
    """Return the tasks that have a container or may still get one."""
    ids = {service.id for service in services}
    tasks = await _manager(fleet).engine.get_list("/tasks", action="list the tasks") if ids else []
    return [
        task
        for task in tasks
        if task.text("ServiceID") in ids
        and (task.inner("Status").text("State") in _ACTIVE_STATES or task.text("DesiredState") in ("ready", "running"))
    ]


async def still_running(fleet: Fleet, group: Group, *, only_stopped_services: bool = False) -> list[str]:
    """Describe what runs the group's services or uses its volumes, according to the swarm and to every machine."""
    services = [service for service in services_of(group) if service.is_stopped or not only_stopped_services]
    names = {service.id: service.name for service in services}
    running = [f"a task of {names[task.text('ServiceID')]}" for task in await active_tasks(fleet, services)]
    for machine in fleet.machines:
        volumes = {volume.docker.text("Name") for volume in group.volumes if volume.machine == machine.name}
        own = [project for project in group.projects if project.machine == machine.name]
        projects = {project.name for project in own if not project.is_standalone}
        ids = {project.containers[0].text("Id") for project in own if project.is_standalone}
        for container in await running_containers(machine):
            labels = container.text_map("Labels")
            uses_volume = any(mount.text("Name") in volumes for mount in container.each("Mounts"))
            is_in_project = container.text("Id") in ids or (
                "com.docker.compose.oneoff" in labels and labels.get("com.docker.compose.project") in projects
            )
            is_task = labels.get("com.docker.swarm.service.id") in names
            if is_task or ((uses_volume or is_in_project) and not only_stopped_services):
                running.append(f"container {min(container.texts('Names'), key=len)[1:]} on {machine.name}")
    return running


async def not_running(fleet: Fleet, services: list[DockerService]) -> list[str]:
    """Name the services that lack running tasks. One that had none before the switch is not waited for."""
    ids = {service.id for service in services if service.tasks and not (service.due_at or service.has_ended)}
    rows = (
        await _manager(fleet).engine.get_list("/services", action="list services", query={"status": "1"}) if ids else []
    )
    return [
        row.inner("Spec").text("Name")
        for row in rows
        if row.text("ID") in ids
        and row.inner("ServiceStatus").integer("RunningTasks")
        < max(1, row.inner("ServiceStatus").integer("DesiredTasks"))
    ]


async def network_names(fleet: Fleet) -> set[str]:
    """Return the names of the swarm's networks."""
    manager = fleet.docker_manager
    networks = await manager.engine.get_list("/networks", action="list networks") if manager else []
    return {network.text("Name") for network in networks if network.text("Scope") == "swarm"}


def _manager(fleet: Fleet) -> Machine:
    assert fleet.docker_manager is not None, "services are read from a manager"
    return fleet.docker_manager
