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
from pyswarm.proto.model.standalone import StandaloneSpec

HOLDER_LABEL: Final = "pyswarm.migrate.holder"
"""Marks the containers and services that the migration itself creates in Docker. The inventory leaves them out."""
GUARD_LABEL: Final = "pyswarm.migrate.guards"
"""On the containers of guards.py. Its value is the name of the Compose project or of the standalone container."""
MARKER_PREFIX: Final = "pyswarm-migrate."
"""A pyswarm config with such a name marks a `switch` or `back` that has begun and not ended."""
TASK_ID_LABEL: Final = "com.docker.swarm.task.id"
CRONJOB_ENABLE_LABEL: Final = "swarm.cronjob.enable"
IMAGE_TITLE_LABEL: Final = "org.opencontainers.image.title"
ANONYMOUS_VOLUME: Final = re.compile(r"[0-9a-f]{64}")
HEAD_START_SECONDS: Final = 20.0
"""How long a container without a restart policy waits for the rest of its group, which may need it in turn."""


def program_names(image: str, labels: Mapping[str, str]) -> set[str]:
    """Return what identifies a program such as Traefik. An image that was built from its image has only the title."""
    return {labels.get(IMAGE_TITLE_LABEL, "").lower(), image.partition("@")[0].rpartition("/")[2].partition(":")[0]}


class Host(Struct, frozen=True, kw_only=True):
    """A machine. `node_id` is its pyswarm node, or "". `containers` are inspected, and include the stopped ones.

    `images` are those of the containers, by id. With containerd's image store, a container's image may be missing.
    """

    name: str
    node_id: str = ""
    info: JsonObject = JsonObject({})
    containers: tuple[JsonObject, ...] = ()
    images: Mapping[str, JsonObject] = {}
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


class DockerTask(Struct, frozen=True, kw_only=True):
    """A task that Docker ran. `anonymous_volumes` has Docker's name of the volume for each mount target."""

    docker_node_id: str
    slot: int = 0
    image_id: str = ""
    anonymous_volumes: Mapping[str, str] = {}
    repo_digests: tuple[str, ...] = ()
    image_title: str = ""
    due_at: int = 0
    """The Unix time at which it starts, if it waits out a long restart delay."""
    has_ended: bool = False
    """Such tasks are listed only for a service without others, because they show its image and where its data is."""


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
    is_in_a_run: bool = False
    """Whether it runs periodically, by a long restart delay or by swarm-cronjob, and a run is in progress."""
    had_ended: bool = False
    """Whether `switch` found that it had ended, and so has changed only its labels."""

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
    def container_spec(self) -> JsonObject:
        return self.spec.inner("TaskTemplate").inner("ContainerSpec")

    @property
    def image(self) -> str:
        return self.container_spec.text("Image")

    @property
    def labels(self) -> dict[str, str]:
        """Those of its containers and its own, with its image's title, which a container would have among them."""
        title = max((task.image_title for task in self.tasks), default="")
        return {IMAGE_TITLE_LABEL: title} | self.container_spec.text_map("Labels") | self.spec.text_map("Labels")

    @property
    def is_cronjob(self) -> bool:
        """Whether swarm-cronjob runs it."""
        return self.spec.text_map("Labels").get(CRONJOB_ENABLE_LABEL, "").lower() in ("1", "t", "true")

    @property
    def due_at(self) -> int:
        """When its next run starts, or 0 unless all its tasks wait for that."""
        return min((task.due_at for task in self.tasks), default=0)

    @property
    def has_ended(self) -> bool:
        """Whether its tasks have ended for good. Creating it, or changing its task template, would run it again."""
        mode, restart = self.spec.inner("Mode"), self.spec.inner("TaskTemplate").inner("RestartPolicy")
        wants_tasks = "Global" in mode or mode.inner("Replicated").integer("Replicas") > 0
        may_run = any(not task.has_ended for task in self.tasks) or self.has_pending_task or self.is_stopped
        return self.had_ended or (wants_tasks and not may_run and restart.text("Condition") not in ("", "any"))

    @property
    def is_job(self) -> bool:
        """Whether it cannot move without running again: Docker would have to give up its ports, or it has no scale."""
        mode, has_ports = self.spec.inner("Mode"), bool(self.spec.inner("EndpointSpec").each("Ports"))
        is_stuck = self.has_ended and (has_ports or ("Global" in mode and not self.is_cronjob))
        return is_stuck or "ReplicatedJob" in mode or "GlobalJob" in mode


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
    """An image that Docker has on `machine` as `docker_id`, and whose copy in the cluster is called `reference`.

    If a registry has it, the specs call it `registry_reference`, and it is copied only if the nodes cannot pull it.
    """

    machine: str
    docker_id: str
    reference: str
    registry_reference: str = ""


class Project(Struct, frozen=True, kw_only=True):
    """A Compose project on one machine, with its inspected containers.

    Docker's standalone containers are stopped and started in the same way, so each is a project of its own.
    """

    machine: str
    name: str
    containers: tuple[JsonObject, ...]
    image_configs: Mapping[str, JsonObject] = {}
    """By image id."""
    written_files: Mapping[str, tuple[str, ...]] = {}
    """By container id."""
    missing_paths: frozenset[str] = frozenset()
    has_inline_configs: bool = False
    is_standalone: bool = False


class Standalone(Struct, frozen=True, kw_only=True):
    """A standalone container to create in pyswarm. `image_id` and `created` are those of Docker's."""

    machine: str
    spec: StandaloneSpec
    image_id: str
    created: str
    local_networks: tuple[NetworkSpec, ...] = ()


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
    """Stacks, services, Compose projects and standalone containers that use each other, and so move together.

    `members` are their sorted names, as the user types them. `secrets` and `configs` are names. `differences` are what
    will behave differently; a group with `blockers` cannot be switched, and each of them states its remedy.
    """

    members: tuple[str, ...]
    docker_services: tuple[DockerService, ...] = ()
    projects: tuple[Project, ...] = ()
    stacks: tuple[Stack, ...] = ()
    containers: tuple[Standalone, ...] = ()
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

    @property
    def standalone_projects(self) -> dict[tuple[str, str], Project]:
        """Docker's standalone containers, by machine and name."""
        return {(project.machine, project.name): project for project in self.projects if project.is_standalone}

    @property
    def main_member(self) -> str:
        """The name that labels what pyswarm gets. A prune deletes stopped containers, so a stack is preferred."""
        return min((service.stack or service.name for service in self.docker_services), default=self.members[0])

    @property
    def may_stay(self) -> bool:
        """Whether it has only standalone containers, which Docker still runs."""
        return not (self.docker_services or self.is_stopped) and all(p.is_standalone for p in self.projects)

    def is_planned_image(self, planned: str, actual: str) -> bool:
        """Whether a service that was planned with one image was switched with the other."""
        copies = [image.reference for image in self.images if image.registry_reference == planned]
        return actual == planned or actual.partition("@")[0] in (planned, *copies)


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

    def payloads_of(self, group: Group) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Return the secrets and the configs that a switch of the group copies."""
        if all(other.is_stopped or other.may_stay or other.members == group.members for other in self.groups):
            return group.secrets + self.unused_secrets, group.configs + self.unused_configs
        return group.secrets, group.configs
