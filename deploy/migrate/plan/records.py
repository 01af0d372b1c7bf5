"""The inventory of both systems, and the plan that is derived from it (pure).

A `JsonObject` is Docker's response, unchanged. Machines are referred to by `Host.name`.
"""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, Config, Network, Node, Secret, Service
from pyswarm.proto.model.spec import ServiceSpec

HOLDER_LABEL: Final = "pyswarm.migrate.holder"
"""Marks the containers and services that the migration itself creates in Docker. The inventory leaves them out."""
MARKER_PREFIX: Final = "pyswarm-migrate."
"""A pyswarm config with such a name marks a `switch` or `back` that has begun and not ended."""
ANONYMOUS_VOLUME: Final = re.compile(r"[0-9a-f]{64}")


class Host(Struct, frozen=True, kw_only=True):
    """A machine. `node_id` is its pyswarm node, or "". `containers` are inspected, and include the stopped ones."""

    name: str
    node_id: str = ""
    info: JsonObject = JsonObject({})
    containers: tuple[JsonObject, ...] = ()
    volumes: tuple[JsonObject, ...] = ()
    networks: tuple[JsonObject, ...] = ()
    used_ports: frozenset[int] = frozenset()
    projects: "tuple[Project, ...]" = ()

    @property
    def docker_node_id(self) -> str:
        return self.info.inner("Swarm").text("NodeID")

    @property
    def engine_labels(self) -> dict[str, str]:
        return {name: value for name, _, value in (text.partition("=") for text in self.info.texts("Labels"))}

    @property
    def standalone_containers(self) -> list[JsonObject]:
        """The containers of no service and no Compose project that run, or that start when Docker restarts."""
        in_projects = {container.text("Id") for project in self.projects for container in project.containers}
        return [
            container
            for container in self.containers
            if container.inner("State").flag("Running")
            or container.inner("HostConfig").inner("RestartPolicy").text("Name") == "always"
            if container.text("Id") not in in_projects
            if "com.docker.swarm.task.id" not in container.inner("Config").text_map("Labels")
        ]


class DockerTask(Struct, frozen=True, kw_only=True):
    """A task that Docker ran. `anonymous_volumes` has Docker's name of the volume for each mount target."""

    docker_node_id: str
    slot: int = 0
    image_id: str = ""
    anonymous_volumes: Mapping[str, str] = {}


class DockerService(Struct, frozen=True, kw_only=True):
    """A service of Docker's swarm. If `switch` has stopped it, `spec` and `tasks` are those from before the stop."""

    id: str
    spec: JsonObject
    tasks: tuple[DockerTask, ...] = ()
    published_ports: tuple[JsonObject, ...] = ()
    """`Endpoint.Ports`, which include the ports that Docker chose."""
    is_stopped: bool = False
    has_pending_task: bool = False
    """Whether a task waits for a node. Such a task is not among `tasks`."""

    @property
    def name(self) -> str:
        return self.spec.text("Name")

    @property
    def stack(self) -> str:
        return self.spec.text_map("Labels").get(STACK_LABEL, "")

    @property
    def network_ids(self) -> list[str]:
        networks = self.spec.inner("TaskTemplate").each("Networks") or self.spec.each("Networks")
        return [network.text("Target") for network in networks]

    @property
    def is_job(self) -> bool:
        """Whether it is a job, or a service whose tasks have ended for good. Starting it would run it again."""
        mode, restart = self.spec.inner("Mode"), self.spec.inner("TaskTemplate").inner("RestartPolicy")
        wants_tasks = "Global" in mode or mode.inner("Replicated").integer("Replicas") > 0
        may_run = bool(self.tasks) or self.has_pending_task or self.is_stopped
        has_ended = wants_tasks and not may_run and restart.text("Condition") not in ("", "any")
        return has_ended or "ReplicatedJob" in mode or "GlobalJob" in mode


class Swarm(Struct, frozen=True, kw_only=True):
    """Docker's swarm; empty if the machines are not in one."""

    nodes: tuple[JsonObject, ...] = ()
    services: tuple[DockerService, ...] = ()
    networks: tuple[JsonObject, ...] = ()
    secrets: tuple[JsonObject, ...] = ()
    configs: tuple[JsonObject, ...] = ()
    updating: frozenset[str] = frozenset()
    """The ids of the services with an update or a rollback that is in progress or paused."""


class Target(Struct, frozen=True, kw_only=True):
    """What the pyswarm cluster has; empty before it is formed."""

    nodes: tuple[Node, ...] = ()
    services: tuple[Service, ...] = ()
    networks: tuple[Network, ...] = ()
    secrets: tuple[Secret, ...] = ()
    configs: tuple[Config, ...] = ()


class Inventory(Struct, frozen=True, kw_only=True):
    hosts: tuple[Host, ...]
    swarm: Swarm = Swarm()
    target: Target = Target()


class Volume(Struct, frozen=True, kw_only=True):
    """Docker's volume `docker` on one machine, which pyswarm's tasks on that machine mount as `name`."""

    machine: str
    name: str
    docker: JsonObject


class Image(Struct, frozen=True, kw_only=True):
    """An image that Docker has on `machine` as `docker_id`, and that pyswarm's specs call `reference`."""

    machine: str
    docker_id: str
    reference: str


class Project(Struct, frozen=True, kw_only=True):
    """A Compose project on one machine, with its inspected containers."""

    machine: str
    name: str
    containers: tuple[JsonObject, ...]
    image_configs: Mapping[str, JsonObject] = {}
    """By image id."""
    written_files: Mapping[str, tuple[str, ...]] = {}
    """By container id."""
    missing_paths: frozenset[str] = frozenset()
    has_inline_configs: bool = False


class Stack(Struct, frozen=True, kw_only=True):
    """What `switch` deploys for a stack or a Compose project. The services that have no stack have the `name` "".

    Jobs are not among `services`, because creating one runs it. `file_text` is the stack file, and `networks` are
    the ones that it defines.
    """

    name: str
    services: tuple[ServiceSpec, ...]
    networks: tuple[NetworkSpec, ...] = ()
    file_text: str = ""


class Group(Struct, frozen=True, kw_only=True):
    """Stacks, services and Compose projects that share networks or volumes, and so move together.

    `members` are their sorted names, as the user types them. `secrets` and `configs` are names. `differences` are what
    will behave differently; a group with `blockers` cannot be switched, and each of them states its remedy.
    """

    members: tuple[str, ...]
    docker_services: tuple[DockerService, ...] = ()
    projects: tuple[Project, ...] = ()
    stacks: tuple[Stack, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    secrets: tuple[str, ...] = ()
    configs: tuple[str, ...] = ()
    volumes: tuple[Volume, ...] = ()
    images: tuple[Image, ...] = ()
    differences: tuple[str, ...] = ()
    blockers: tuple[str, ...] = ()
    is_stopped: bool = False
    """Whether `switch` has stopped any part of it in Docker."""

    @property
    def name(self) -> str:
        return ", ".join(self.members)

    @property
    def services(self) -> tuple[ServiceSpec, ...]:
        return tuple(spec for stack in self.stacks for spec in stack.services)


class Plan(Struct, frozen=True, kw_only=True):
    """`node_labels` are the labels to add, by pyswarm node id. `blockers` prevent every switch.

    The last group to be switched takes the secrets and configs that no service uses.
    """

    groups: tuple[Group, ...] = ()
    unused_secrets: tuple[str, ...] = ()
    unused_configs: tuple[str, ...] = ()
    node_labels: Mapping[str, Mapping[str, str]] = {}
    differences: tuple[str, ...] = ()
    blockers: tuple[str, ...] = ()
