"""Read a machine's Compose projects, stop them and start them again. Each step can be repeated."""

import asyncio
import time
from collections.abc import Sequence
from functools import partial
from typing import Final

from pyswarm.common.dedicated_task import run_together
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.machines import Machine
from pyswarm.deploy.migrate.plan.compose_containers import (
    ComposeContainer,
    compose_label,
    service_containers,
    start_order,
)
from pyswarm.deploy.migrate.plan.records import Project
from pyswarm.proto.errors import FailedPrecondition

_WAIT_SECONDS: Final = 120.0
_MISSING_SCRIPT: Final = 'for path; do test -e "$path" || printf "%s\\0" "$path"; done'
_INLINE_SCRIPT: Final = r"""grep -lsE '(^ +|[{,] *)"?content"?: +[^ {#]' -- "$@" || true"""
"""Finds a config's `content`, but not a volume of that name."""


async def read_projects(machine: Machine, containers: Sequence[JsonObject]) -> tuple[Project, ...]:
    """Any container of an image that Compose built has the project's label, but only Compose's own have `oneoff`."""
    by_project: dict[str, list[JsonObject]] = {}
    for inspect in containers:
        if compose_label(inspect, "oneoff"):
            by_project.setdefault(compose_label(inspect, "project"), []).append(inspect)
    names = [name for name, members in sorted(by_project.items()) if service_containers(members)]
    return tuple([await _read_project(machine, name, by_project[name]) for name in names])


async def stop_project(machine: Machine, project: Project) -> None:
    """Stop dependents first. Stopped containers are marked too: dockerd would start those with `restart: always`."""

    async def stop(container: ComposeContainer) -> None:
        if not container.is_marked:
            await _post(machine, container, "rename", query={"name": container.marked_name})
        await _post(machine, container, "update", body={"RestartPolicy": {"Name": "no"}})
        await _post(machine, container, "stop")

    for batch in reversed(start_order(await _current_containers(machine, project))):
        await run_together(*(partial(stop, container) for container in batch))
    for container in await _current_containers(machine, project):
        if container.inspect.inner("State").flag("Running"):
            raise FailedPrecondition(
                f"container {container.name} on {machine.name} was started again while its project was being stopped",
                remedy="Turn off whatever starts it, such as a systemd unit, and run the same command again.",
            )


async def check_networks(machine: Machine, project: Project) -> None:
    """Raise if a network of the containers is gone. `docker network prune` takes no account of stopped containers."""
    existing = {network.text("Name") for network in await machine.engine.get_list("/networks", action="list networks")}
    ran = [container.inspect for container in service_containers(project.containers) if container.ran]
    networks = [inspect.inner("NetworkSettings").inner("Networks") for inspect in ran]
    # Only the project's own are checked, because a worker lists an overlay network only while it is in use.
    own = {name for each in networks for name in each.sent if name.startswith(f"{project.name}_")}
    if missing := sorted(own - existing):
        raise FailedPrecondition(
            f"{project.name} cannot go back: Docker's network {missing[0]} on {machine.name} was removed or pruned",
            remedy=f"To return anyway, run `pyswarm stack rm {project.name}`, wait until its containers have exited, "
            "and run `docker compose up --detach --force-recreate` in its folder.",
        )


async def start_project(machine: Machine, project: Project) -> None:
    """Restore the restart policies, and start the containers that ran. The name comes last, since it is the record."""

    async def start(container: ComposeContainer) -> None:
        # dockerd may still be stopping it for a `switch` that was killed, and would ignore the start.
        await _post(machine, container, "stop")
        policy = {"Name": container.policy, "MaximumRetryCount": container.max_attempts}
        await _post(machine, container, "update", body={"RestartPolicy": policy})
        if container.ran:
            for dependency in containers:
                if container.dependencies.get(dependency.service) == "service_healthy":
                    await _wait_for_health(machine, dependency)
            await _post(machine, container, "start")
        await _post(machine, container, "rename", query={"name": container.name})

    containers = await _current_containers(machine, project)
    for batch in start_order(containers):
        await run_together(*(partial(start, container) for container in batch if container.is_marked))


async def _read_project(machine: Machine, name: str, containers: Sequence[JsonObject]) -> Project:
    images, written_files = {}, {}
    for container in service_containers(containers):
        if (image := container.inspect.text("Image")) not in images:
            inspected = await machine.engine.get(f"/images/{image}/json", action="inspect an image")
            images[image] = inspected.inner("Config")
        if container.ran and not container.is_marked:
            path, action = f"/containers/{container.id}/changes", f"list the changed files of {container.name}"
            changes = await machine.engine.call("GET", path, action=action, extra_seconds=_WAIT_SECONDS)
            written_files[container.id] = tuple(item.text("Path") for item in JsonObject({"all": changes}).each("all"))
    paths = {m.text("Source") for inspect in containers for m in inspect.each("Mounts") if m.text("Type") == "bind"}
    files = {file for inspect in containers for file in compose_label(inspect, "project.config_files").split(",")}
    missing = await machine.run("sh", "-c", _MISSING_SCRIPT, "sh", *paths, action="look for mounted paths")
    inline = await machine.run("sh", "-c", _INLINE_SCRIPT, "sh", *files, action="read the Compose files")
    return Project(
        machine=machine.name,
        name=name,
        containers=tuple(containers),
        image_configs=images,
        written_files=written_files,
        missing_paths=frozenset(missing.decode().split("\0")[:-1]),
        has_inline_configs=bool(inline),
    )


async def _current_containers(machine: Machine, project: Project) -> list[ComposeContainer]:
    summaries = await machine.engine.get_list("/containers/json", action="list containers", query={"all": "1"})
    ids = [
        item.text("Id") for item in summaries if item.inner("Labels").text("com.docker.compose.project") == project.name
    ]
    return service_containers([await _inspect(machine, id) for id in ids])


async def _wait_for_health(machine: Machine, container: ComposeContainer) -> None:
    """A dependency that does not become healthy only delays its dependents: they ran before, and must run again."""
    deadline = time.monotonic() + _WAIT_SECONDS
    while time.monotonic() < deadline:
        state = (await _inspect(machine, container.id)).inner("State")
        if not state.flag("Running") or state.inner("Health").text("Status") != "starting":
            return
        await asyncio.sleep(0.2)


async def _inspect(machine: Machine, id: str) -> JsonObject:
    return await machine.engine.get(f"/containers/{id}/json", action="inspect a container")


async def _post(
    machine: Machine,
    container: ComposeContainer,
    verb: str,
    *,
    query: dict[str, str] | None = None,
    body: dict[str, object] | None = None,
) -> None:
    path, action = f"/containers/{container.id}/{verb}", f"{verb} container {container.name} on {machine.name}"
    seconds = _WAIT_SECONDS + container.inspect.inner("Config").integer("StopTimeout")
    await machine.engine.call("POST", path, action=action, query=query, body=body, extra_seconds=seconds)
