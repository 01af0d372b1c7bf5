"""Read what Compose and `switch` have recorded on a container (pure).

Labels cannot be changed, so `switch` stores the state and the restart policy in the container's name, with one atomic
rename: `shop-db-1.pyswarm-running-always-0`. Docker fails to rename a container that runs on an overlay network, so
while one is stopped or started, an empty container has that name in a label. The reader adds it as `RecordedName`.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.plan.records import Project

LABEL_PREFIX: Final = "com.docker.compose."
GUARD_NETWORK: Final = "is-switched-to-pyswarm.Run-pyswarm-migrate-back-first"
"""No such network exists, so Docker fails to start a container that is connected to it, and prints the name."""
_MARKED_NAME: Final = re.compile(r"(.+)\.pyswarm-(running|stopped)-([a-z-]+)-([0-9]+)")


class ComposeContainer(NamedTuple):
    """`name`, `ran` and the restart policy are those from before the switch."""

    inspect: JsonObject
    name: str
    ran: bool
    policy: str
    max_attempts: int
    is_marked: bool

    @property
    def id(self) -> str:
        return self.inspect.text("Id")

    @property
    def service(self) -> str:
        return compose_label(self.inspect, "service")

    @property
    def marked_name(self) -> str:
        return f"{self.name}.pyswarm-{'running' if self.ran else 'stopped'}-{self.policy}-{self.max_attempts}"

    @property
    def gets_one_attempt(self) -> bool:
        """Whether `back` starts it, and nothing does so again if it fails."""
        return self.is_marked and self.ran and self.policy == "no"

    @property
    def is_guarded(self) -> bool:
        return GUARD_NETWORK in self.inspect.inner("NetworkSettings").by_key("Networks")

    @property
    def endpoints(self) -> dict[str, JsonObject]:
        endpoints = self.inspect.inner("NetworkSettings").by_key("Networks")
        return {name: endpoint for name, endpoint in endpoints.items() if name != GUARD_NETWORK}

    @property
    def fixed_addresses(self) -> dict[str, str]:
        addresses = {name: item.inner("IPAMConfig").text("IPv4Address") for name, item in self.endpoints.items()}
        return {name: address for name, address in addresses.items() if address}

    @property
    def dependencies(self) -> dict[str, str]:
        """Conditions by service. Compose 2 writes `SERVICE[:CONDITION[:RESTART]],…`, and Compose 1 writes nothing."""
        entries = (f"{entry}:".split(":") for entry in compose_label(self.inspect, "depends_on").split(",") if entry)
        return {entry[0]: entry[1] for entry in entries}


def compose_label(inspect: JsonObject, name: str) -> str:
    return inspect.inner("Config").inner("Labels").text(LABEL_PREFIX + name)


def service_containers(containers: Iterable[JsonObject]) -> list[ComposeContainer]:
    """Return the containers in the order of their creation, without those of `compose run` and of hooks."""
    own = (item for item in containers if compose_label(item, "oneoff") == "False" and not compose_label(item, "hook"))
    return [_container(inspect) for inspect in sorted(own, key=lambda inspect: inspect.text("Created"))]


def project_containers(project: Project) -> list[ComposeContainer]:
    return (
        list(map(_container, project.containers)) if project.is_standalone else service_containers(project.containers)
    )


def original_name(name: str) -> str:
    """Return a container's name from before the switch."""
    return match[1] if (match := _MARKED_NAME.fullmatch(name)) else name


def is_stopped(project: Project) -> bool:
    """Whether `switch` has stopped any of its containers."""
    return any(container.is_marked for container in project_containers(project))


def start_order(containers: list[ComposeContainer]) -> list[list[ComposeContainer]]:
    """Return batches in which each container follows its dependencies.

    Without Compose 2's label, each service is a batch: Compose 1 creates a service after those that it depends on.
    """
    batches = []
    while containers:
        waiting = {container.service for container in containers}
        ready = [container for container in containers if waiting.isdisjoint(container.dependencies)]
        if not ready or is_compose_v1(containers[0]):  # labels from different versions of the file can form a cycle
            ready = [container for container in containers if container.service == containers[0].service]
        batches.append(ready)
        containers = [container for container in containers if container not in ready]
    return batches


def is_compose_v1(container: ComposeContainer) -> bool:
    return compose_label(container.inspect, "version").startswith("1.")


def _container(inspect: JsonObject) -> ComposeContainer:
    name = inspect.text("RecordedName") or inspect.text("Name").removeprefix("/")
    policy = inspect.inner("HostConfig").inner("RestartPolicy")
    if match := _MARKED_NAME.fullmatch(name):
        # Compose 1 puts the id before the name of a container that it then fails to replace.
        name = match[1].removeprefix(f"{inspect.text('Id')[:12]}_")
        return ComposeContainer(inspect, name, match[2] == "running", match[3], int(match[4]), is_marked=True)
    ran, attempts = inspect.inner("State").flag("Running"), policy.integer("MaximumRetryCount")
    return ComposeContainer(inspect, name, ran, policy.text("Name") or "no", attempts, is_marked=False)
