"""Make Docker refuse to start a switched container, which would be a second writer on its data.

- The container is connected to a network that does not exist. Docker allows that while it is stopped.
- An empty container takes its name, so that `docker run` and Compose cannot create another one.

None of this touches data. swarm_specs.py guards the services.
"""

import json
from contextlib import suppress

from pyswarm.deploy.migrate.docker import compose
from pyswarm.deploy.migrate.docker.helper_image import create_helper, create_sleeper
from pyswarm.deploy.migrate.machines import Machine
from pyswarm.deploy.migrate.plan.compose_containers import GUARD_NETWORK, LABEL_PREFIX
from pyswarm.deploy.migrate.plan.records import GUARD_LABEL, Project
from pyswarm.proto.errors import NotFound


async def guard(machine: Machine, project: Project) -> None:
    """Add the guards that are missing."""
    labels = {GUARD_LABEL: project.name}
    message = f"{project.name} is switched to pyswarm. Start it there, or run `pyswarm migrate back {project.name}`"
    for container in await compose.current_containers(machine, project):
        if not container.is_marked:
            continue
        if not container.is_guarded:
            await _change_network(machine, container.id, "connect")
        if project.is_standalone:
            # Docker's error for a program that does not exist quotes the message.
            await create_helper(machine, container.name, {"Cmd": [message]}, labels)
        else:
            # It runs, so that it outlasts a prune that deletes the project's containers.
            await create_sleeper(machine, container.name, labels)
            # Compose creates the replacement under this name, and deletes the container before it renames that.
            await create_helper(machine, f"{container.id[:12]}_{container.name}", {"Cmd": [message]}, labels)
    if not project.is_standalone:
        # Compose prints the name of a container of the project that belongs to none of its services.
        orphan = {"project": project.name, "service": "switched-to-pyswarm", "config-hash": "none"}
        labels |= {LABEL_PREFIX + name: value for name, value in orphan.items()}
        await create_helper(machine, f"{project.name}.{GUARD_NETWORK}", {"Cmd": [message]}, labels)


async def remove_guards(machine: Machine, project: Project) -> None:
    query = {"all": "1", "filters": json.dumps({"label": [f"{GUARD_LABEL}={project.name}"]})}
    for item in await machine.engine.get_list("/containers/json", action="list containers", query=query):
        with suppress(NotFound):
            path, action = f"/containers/{item.text('Id')}", f"remove a guard of {project.name}"
            await machine.engine.call("DELETE", path, action=action, query={"force": "1"})
    for container in await compose.current_containers(machine, project):
        if container.is_guarded:
            await _change_network(machine, container.id, "disconnect")


async def _change_network(machine: Machine, container_id: str, verb: str) -> None:
    body = {"Container": container_id, "Force": True}
    action = f"{verb} the guard of container {container_id[:12]}"
    await machine.engine.call("POST", f"/networks/{GUARD_NETWORK}/{verb}", action=action, body=body)
