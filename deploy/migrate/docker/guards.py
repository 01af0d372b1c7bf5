"""Make Docker refuse to start a switched container, which would be a second writer on its data.

- The container is connected to a network that does not exist. Docker allows that while it is stopped.
- An empty container takes its name, so that `docker run` and Compose cannot create another one.

None of this touches data. swarm_specs.py guards the services. The worker reports a writer with a new name.
"""

import json
import posixpath
import re
from contextlib import suppress

import msgspec

from pyswarm.deploy.migrate.docker import compose
from pyswarm.deploy.migrate.docker.helper_image import create_helper, create_sleeper
from pyswarm.deploy.migrate.docker.holders import running_containers
from pyswarm.deploy.migrate.machines import Machine
from pyswarm.deploy.migrate.plan.compose_containers import GUARD_NETWORK, LABEL_PREFIX
from pyswarm.deploy.migrate.plan.records import GUARD_LABEL, Group, Project
from pyswarm.proto.errors import NotFound
from pyswarm.worker.conditions.second_writer import SWITCHED_FOLDER, SwitchedData, writable_sources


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


async def watch(machine: Machine, group: Group, *, is_repair: bool) -> None:
    """A path that a container outside the group writes at the switch is shared on purpose. Later it is not."""
    if is_repair and any(member in group.members for member, _, _ in await watched(machine)):
        return
    shared = (writable_sources(container) for container in await running_containers(machine))
    sources = frozenset(written_sources(group, machine.name).difference(*shared))
    record = msgspec.json.encode(SwitchedData(docker_socket=machine.docker_socket, sources=sources))
    file = machine.paths.worker / SWITCHED_FOLDER / f"{group.main_member}.json"
    script = 'mkdir -p "${0%/*}" && cat > "$0.new" && mv "$0.new" "$0"'
    await machine.run("sh", "-c", script, str(file), action="watch Docker", input=record)


async def watched(machine: Machine) -> list[tuple[str, int, SwitchedData]]:
    """Return for each switched group a member, the time of its switch, and the record of `watch`."""
    script = r'[ ! -d "$0" ] || find "$0" -name "*.json" -printf "\n%f %Ts " -exec cat {} ";"'
    output = await machine.run("sh", "-c", script, str(machine.paths.worker / SWITCHED_FOLDER), action="read records")
    rows = re.findall(r"\n(\S+)\.json (\d+) (.*)", output.decode())
    return [(member, int(time), msgspec.json.decode(text, type=SwitchedData)) for member, time, text in rows]


async def unwatch(machine: Machine, group: Group) -> None:
    files = (str(machine.paths.worker / SWITCHED_FOLDER / f"{member}.json") for member in group.members)
    await machine.run("rm", "-f", *files, action="stop watching Docker")


def written_sources(group: Group, machine: str) -> set[str]:
    """Return Docker's names of the volumes, and the host's paths, that the group may write on the machine."""
    containers = (service.container_spec for service in group.docker_services)
    sources = {m.text("Source") for item in containers for m in item.each("Mounts") if not m.flag("ReadOnly")}
    sources.update(*(writable_sources(c) for p in group.projects if p.machine == machine for c in p.containers))
    sources.update(volume.docker.text("Name") for volume in group.volumes if volume.machine == machine)
    return {posixpath.normpath(source) for source in sources if source and not source.endswith(".sock")}


async def _change_network(machine: Machine, container_id: str, verb: str) -> None:
    body = {"Container": container_id, "Force": True}
    action = f"{verb} the guard of container {container_id[:12]}"
    await machine.engine.call("POST", f"/networks/{GUARD_NETWORK}/{verb}", action=action, body=body)
