"""Records that combine the managers' responses for display, and the request to deploy a stack (pure)."""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from msgspec import Struct

from pyswarm.common.specs.content_policy import REFUSE_CHANGES, ContentPolicy
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.network_views import NetworkViewUpdate
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.objects import Network, Node, Revision, Service, Task
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec
from pyswarm.proto.v1.control_pb2 import ServiceStatus

if TYPE_CHECKING:
    from pyswarm.proto.model.copies import CopyRequest
    from pyswarm.proto.model.releases import ReleaseOptions


class ServiceRow(Struct, frozen=True):
    """A service with its running and desired task counts. `completed` counts the tasks of a job's current run.

    `health` is the managers' assessment at `assessed_at`, by their clock. It is None if the caller is a worker.
    """

    service: Service
    running: int
    desired: int
    completed: int = 0
    health: ServiceHealth | None = None
    assessed_at: float = 0.0

    @property
    def spec(self) -> ServiceSpec:
        return self.service.spec

    @property
    def completed_replicas(self) -> int:
        """How many of the `desired` replicas exited with status 0 and are not restarted. A job has `completed`."""
        return 0 if self.health is None or self.spec.mode.is_job else self.health.completed

    @property
    def is_at_autoscale_max(self) -> bool:
        """Whether the autoscaler can add no more replicas. `desired` is its current count."""
        autoscale = self.service.spec.autoscale
        return autoscale is not None and autoscale.min_replicas < autoscale.max_replicas <= self.desired


def row_with_status(service: Service, status: ServiceStatus, *, assessed_at: float = 0.0) -> ServiceRow:
    health = from_message(status.health, ServiceHealth) if status.HasField("health") else None
    return ServiceRow(service, status.running, status.desired, status.completed, health, assessed_at)


class TaskList(Struct, frozen=True):
    """Tasks, with the revisions, nodes and services that are needed to display them."""

    tasks: tuple[Task, ...]
    revisions: dict[str, Revision]
    nodes: dict[str, Node]
    services: dict[str, Service]

    def image(self, task: Task) -> str:
        revision = self.revisions.get(task.revision_id)
        return revision.task_template.container_spec.image if revision else ""

    def hostname(self, node_id: str) -> str:
        node = self.nodes.get(node_id)
        return node.spec.name or node.description.hostname or node_id if node else node_id


class NetworkList(Struct, frozen=True):
    """Networks. `used_ids` are those in use; `views` list what is attached, if that was requested."""

    networks: tuple[Network, ...] = ()
    used_ids: frozenset[str] = frozenset()
    views: tuple[NetworkViewUpdate, ...] = ()


class StackChange(Struct, frozen=True):
    """`action` is created, updated, unchanged, removed, or kept (because something else uses the object)."""

    id: str
    name: str
    action: str
    kind: str = "service"


class StackDeploy(Struct, frozen=True):
    """A request to deploy a stack. `ApplyStackRequest` in control.proto describes the fields."""

    name: str
    services: Sequence[ServiceSpec]
    secrets: Sequence[SecretSpec] = ()
    configs: Sequence[ConfigSpec] = ()
    networks: Sequence[NetworkSpec] = ()
    leaves_networks: bool = False
    policy: ContentPolicy = REFUSE_CHANGES
    prune: bool = False
    logins: Mapping[str, Login] = {}
    retained_services: frozenset[str] = frozenset()
    recreated_services: frozenset[str] = frozenset()
    restarted_services: frozenset[str] = frozenset()
    unchanged_since: int = 0
    joined_names: frozenset[str] = frozenset()
    options: "ReleaseOptions | None" = None
    copy: "CopyRequest | None" = None

    @property
    def renewed_services(self) -> frozenset[str]:
        """The services that get new tasks even if they are unchanged."""
        return self.recreated_services | self.restarted_services


class StackResult(Struct, frozen=True):
    """What a submitted release does in all its stages. `release` is its number; 0 if there is nothing to wait for."""

    changes: tuple[StackChange, ...]
    warnings: tuple[str, ...]
    release: int
