"""Find the services, projects and containers that must move together, because nothing spans both systems (pure)."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from pyswarm.deploy.migrate.plan.compose_containers import project_containers
from pyswarm.deploy.migrate.plan.records import Group, Inventory, program_names
from pyswarm.deploy.migrate.plan.standalone_specs import linked_containers
from pyswarm.proto.model.networks import BUILT_IN
from pyswarm.proto.model.spec import mounts_of
from pyswarm.proto.model.states import MountType

_CONTROLLERS: Final = {"traefik": "traefik.http.", "swarm-cronjob": "swarm.cronjob.", "caddy-docker-proxy": "caddy"}
"""Programs that see only the system whose socket they have, by their `program_names`, and how their labels begin."""


def connected_parts(parts: Sequence[Group], inventory: Inventory) -> list[list[Group]]:
    """Return the connected components of the parts that share a name, a network, a volume or a controller."""
    controllers = [set(_controllers(part, inventory)) for part in parts]
    existing = set().union(*controllers)
    links = [
        {*_links(part, inventory), *own, *existing.intersection(_wanted_controllers(part))}
        for part, own in zip(parts, controllers, strict=True)
    ]
    users = defaultdict(list)
    for index, names in enumerate(links):
        for name in names:
            users[name].append(index)
    components, visited = [], set()
    for start in range(len(parts)):
        component, pending = [], [start]
        while pending:
            if (index := pending.pop()) not in visited:
                visited.add(index)
                component.append(index)
                pending += (user for name in links[index] for user in users.pop(name, ()))
        components += [[parts[index] for index in sorted(component)]] if component else []
    return components


def _links(part: Group, inventory: Inventory) -> Iterator[str]:
    """Docker's specs count too, because a service or container that cannot move has no other."""
    names = {network.text("Id"): network.text("Name") for network in inventory.swarm.networks}
    networks = [network.name for network in part.networks]
    volumes = [volume.docker.text("Name") for volume in part.volumes]
    volumes += (m.source for s in part.services for m in mounts_of(s.task_template) if m.type is MountType.VOLUME)
    for service in part.docker_services:
        mounts = service.container_spec.each("Mounts")
        networks += (names.get(target, target) for target in service.network_ids)
        volumes += (mount.text("Source") for mount in mounts if mount.text("Type") == "volume")
    for project in part.projects:
        host = next(host for host in inventory.hosts if host.name == project.machine)
        volumes += (mount.text("Name") for inspect in project.containers for mount in inspect.each("Mounts"))
        for container in project_containers(project):
            networks += container.endpoints
            linked = (container.name, *linked_containers(container, host))
            yield from (f"container {name} on {host.name}" for name in linked)
    yield from part.members
    yield from (f"network {name}" for name in networks if name not in BUILT_IN)
    yield from (f"volume {name}" for name in volumes if name and "{{" not in name)


def _controllers(part: Group, inventory: Inventory) -> Iterator[str]:
    """A controller sees the swarm's services and its own machine's containers. A service may run on any machine."""
    for image, labels, machine in _workloads(part):
        places = [""] * bool(inventory.swarm.nodes) + [h.name for h in inventory.hosts if machine in ("", h.name)]
        names = _CONTROLLERS.keys() & program_names(image, labels)
        yield from (f"controller {name} for {place}" for name in names for place in places)


def _wanted_controllers(part: Group) -> Iterator[str]:
    for _, labels, machine in _workloads(part):
        for name, prefix in _CONTROLLERS.items():
            if any(label.startswith(prefix) for label in labels):
                yield f"controller {name} for {machine}"


def _workloads(part: Group) -> Iterator[tuple[str, Mapping[str, str], str]]:
    """Yield the image, the labels and the machine of each container, and of each service, whose machine is ""."""
    for service in part.docker_services:
        yield service.image, service.labels, ""
    for project in part.projects:
        for config in (inspect.inner("Config") for inspect in project.containers):
            yield config.text("Image"), config.text_map("Labels"), project.machine
