"""Decide which groups a command acts on, whether it may, and what `back` would discard (pure)."""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from pyswarm.deploy.migrate.plan.compose_containers import project_containers
from pyswarm.deploy.migrate.plan.pausing import PAUSED_LABEL
from pyswarm.deploy.migrate.plan.records import CRONJOB_ENABLE_LABEL, Group, Inventory, Plan, Stack
from pyswarm.proto.errors import FailedPrecondition, NotFound
from pyswarm.proto.model.networks import BUILT_IN
from pyswarm.proto.model.objects import FIRST_START_LABEL, Service
from pyswarm.proto.model.spec import ServiceSpec

LEAVING_LABEL: Final = "pyswarm.migrate.leaving"
"""On the node of Docker's manager once the archive is written. Nodes may have left since, so no plan can be made."""
PAUSED_CONTAINER_PREFIX: Final = "pyswarm-migrate-paused."
"""A config with such a name, followed by an id, marks a standalone container that `finish` has stopped."""


def select_groups(plan: Plan, names: Sequence[str]) -> list[Group]:
    """Return the groups of the named stacks, services and projects, or all groups."""
    members = sorted(member for group in plan.groups for member in group.members)
    if unknown := [name for name in names if name not in members]:
        raise NotFound(
            f"cannot move {', '.join(unknown)}: Docker has no stack, Compose project, service or standalone "
            "container of that name on the given machines",
            remedy=f"Choose from: {', '.join(members) or 'none'}. For a service in a stack, name the stack. "
            "If it runs on other machines, add them with --machine. "
            "After `pyswarm migrate finish`, `back` is no longer possible.",
        )
    return [group for group in plan.groups if not names or set(names) & set(group.members)]


def has_begun_leaving(inventory: Inventory) -> bool:
    return any(LEAVING_LABEL in node.inner("Spec").text_map("Labels") for node in inventory.swarm.nodes)


def check_not_finishing(inventory: Inventory) -> None:
    """Only `finish` resumes the services that it has paused, and once it leaves the swarm it checks no group again."""
    has_paused = any(PAUSED_LABEL in service.spec.labels for service in inventory.target.services) or any(
        config.spec.name.startswith(PAUSED_CONTAINER_PREFIX) for config in inventory.target.configs
    )
    if has_begun_leaving(inventory) or has_paused:
        raise FailedPrecondition(
            "`pyswarm migrate finish` was interrupted, and may have left services stopped", remedy="Run it again."
        )


def check_all_nodes_named(inventory: Inventory) -> None:
    """The data of another machine would stay in Docker's storage, which the user deletes after `finish`."""
    named_ids = {host.docker_node_id for host in inventory.hosts}
    for node in (node for node in inventory.swarm.nodes if node.text("ID") not in named_ids):
        raise FailedPrecondition(
            f"Docker's node {node.inner('Description').text('Hostname')} is not among the machines, so its volumes "
            "would not be copied",
            remedy=f"Name it with --machine. If it is lost for good, remove it: `docker node rm {node.text('ID')}`.",
        )


def needs_swarm(group: Group, inventory: Inventory) -> bool:
    """Whether the group's containers lose a network when Docker's swarm is left."""
    containers = (container for project in group.projects for container in project_containers(project))
    overlays = {network.text("Name") for network in inventory.swarm.networks} - set(BUILT_IN)
    return any(overlays & container.endpoints.keys() for container in containers)


def is_periodic(spec: ServiceSpec) -> bool:
    """Whether it is normal for the service to have no running task."""
    return spec.mode.is_job or FIRST_START_LABEL in spec.labels or CRONJOB_ENABLE_LABEL in spec.labels


def service_names(group: Group) -> set[str]:
    """Docker's names count too: a service has no spec in the plan if one of its machines was not named."""
    return {spec.name for spec in group.services} | {s.name for s in group.docker_services if not s.is_job}


def missing_stacks(group: Group, services: Sequence[Service]) -> list[Stack]:
    """Return what is still to be deployed. A stack is deployed atomically, so the user has removed what one lacks."""
    names = {service.spec.name for service in services}
    stacks = [(stack, tuple(spec for spec in stack.services if spec.name not in names)) for stack in group.stacks]
    return [
        replace(stack, services=specs)
        for stack, specs in stacks
        if specs and (specs == stack.services or not stack.name)
    ]


def services_in_group(group: Group, services: Sequence[Service]) -> list[Service]:
    """Return pyswarm's services that were switched, or that were added to the group's stacks or to its volumes."""
    names, volumes = service_names(group), {volume.name for volume in group.volumes}
    stacks = {stack.name for stack in group.stacks if stack.name}
    return [
        service
        for service in services
        if service.spec.name in names
        or service.stack in stacks
        or any(mount.source in volumes for mount in service.spec.task_template.container_spec.mounts)
    ]


def changes_since_switch(group: Group, services: Sequence[Service]) -> Iterator[str]:
    """Name the changes that Docker's specs lack. Values are left out, because variables may hold passwords."""
    planned = {spec.name: spec for spec in group.services}
    # Without its image, a container's own settings cannot be told from the image's defaults.
    lacks_image = any(c.text("Image") not in p.image_configs for p in group.projects for c in p.containers)
    for current in (service.spec for service in services if service.spec.name in planned):
        old, new = _essentials(planned[current.name]), _essentials(current)
        ignored = {"image", "command", "environment"} if lacks_image else set()
        ignored |= {"mode"} if CRONJOB_ENABLE_LABEL in current.labels else set()  # swarm-cronjob scales it
        ignored |= {"image"} if group.is_planned_image(str(old["image"]), str(new["image"])) else set()
        if fields := [field for field, value in new.items() if value != old[field] and field not in ignored]:
            yield f"{current.name} ({', '.join(fields)})"


def _essentials(spec: ServiceSpec) -> dict[str, object]:
    """The parts that the managers store as they were sent, and on which the data or the clients may depend."""
    container = spec.task_template.container_spec
    return {
        "image": container.image,
        "command": (container.command, container.args),
        "environment": sorted(container.env),
        "mounts": {mount.target: mount.source for mount in container.mounts},
        "secrets": sorted(secret.secret_name for secret in container.secrets),
        "configs": sorted(config.config_name for config in container.configs),
        "constraints": sorted(spec.task_template.placement.constraints),
        "mode": spec.mode,
        "ports": {(port.published_port, port.target_port) for port in spec.endpoint_spec.ports},
        "routes": {(route.host, route.path) for route in spec.endpoint_spec.routes},
    }
