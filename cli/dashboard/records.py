"""The records from which pages are rendered (pure).

A `ClusterView` always has all nodes and services, with task counts. There may be 150,000 tasks, so those and everything
else are fetched only while an open page needs a `Query` for them.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, Generic, Literal, TypeVar

from msgspec import Struct

from pyswarm.cli.records import NetworkList, ServiceRow, TaskList
from pyswarm.cli.view.services.releases import ObjectDiff, ReleaseProgress
from pyswarm.cli.view.services.routes import RouteOverview
from pyswarm.cli.view.table import Row
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.common.audit_record import Record
from pyswarm.common.rules.releases import StackHistory
from pyswarm.proto.model.node_loss import NodeLossReport
from pyswarm.proto.model.objects import Config, Node, Secret
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import alerts_pb2, control_pb2, layers_pb2, usage_pb2

T = TypeVar("T")

PAGE_ROWS: Final = 200
LIST_ENTRIES_MAX: Final = 1000
"""How many events or audit records a query keeps."""

PortAccess = Literal["nodes", "lab", "sealed lab"]
"""Where the browser reaches published ports: on the nodes, on 127.0.0.1 for a lab, and nowhere for a sealed lab."""


class Viewer(Struct, frozen=True):
    """The user who runs the dashboard. Without `stacks`, the role applies to the whole cluster."""

    name: str = "root"
    role: UserRole = UserRole.ADMIN
    stacks: tuple[str, ...] = ()
    is_read_only: bool = False


class Restarts(Struct, frozen=True):
    """How many times in a row a live task's slot was restarted, and why. overview.proto describes the fields."""

    count: int = 0
    cause: str = ""
    ended_task_id: str = ""
    is_running: bool = False
    is_crash_loop: bool = False


class TaskCounts(Struct, frozen=True):
    """The tasks of a node or a service. Tasks that have ended count only in `failed`.

    `pending` tasks wait for a node, `starting` ones have a node, and `stopping` ones are no longer wanted. `failed`
    counts the failures of the last five minutes. The reservations are those of a node's tasks that the viewer may see.
    """

    running: int = 0
    pending: int = 0
    starting: int = 0
    stopping: int = 0
    failed: int = 0
    reserved_nano_cpus: int = 0
    reserved_memory_bytes: int = 0
    up_to_date: int = 0
    """The running tasks of a service that have its current spec version."""
    restarts: Restarts | None = None


class Result(Struct, Generic[T], frozen=True):
    """A query's result. If neither field is set, it is still loading. If both are set, `value` is the last good one."""

    value: T | None = None
    error: str = ""


class Query(Struct, Generic[T], frozen=True):
    """A request for data of type T. Its result is kept up to date while any open page needs it."""


class TaskPage(Struct, frozen=True):
    """Part of a list of `total` tasks. `restarts` are by task id."""

    task_list: TaskList
    total: int
    restarts: Mapping[str, Restarts] = {}


class TasksQuery(Query[TaskPage], frozen=True):
    """Tasks sorted by service name and slot, newest first within a slot.

    Without `with_history`, only each slot's newest task and the tasks that have not ended are listed. `task_id` (a full
    id) selects all tasks of that task's slot, and none if there is no such task.
    """

    service_id: str = ""
    node_id: str = ""
    stack: str = ""
    task_id: str = ""
    with_history: bool = False
    offset: int = 0
    limit: int = PAGE_ROWS


class LastOutputQuery(Query[str], frozen=True):
    """The last lines that an ended task wrote, without escape sequences."""

    task_id: str


class WhyQuery(Query[control_pb2.Explanation], frozen=True):
    """`pyswarm why` for the task, service or node with this id or name."""

    id: str


class ReleasesQuery(Query[StackHistory], frozen=True):
    stack: str


class StacksQuery(Query[Mapping[str, StackHistory]], frozen=True):
    """The histories of several stacks, by name. A stack that has been removed meanwhile is left out."""

    stacks: tuple[str, ...]


class ChangesQuery(Query[Sequence[ObjectDiff]], frozen=True):
    """`pyswarm stack diff`. `submitted_at`, of the new release, tells it from one of an earlier stack of that name."""

    stack: str
    old: int
    new: int
    submitted_at: float


class ProgressQuery(Query[ReleaseProgress], frozen=True):
    """What `pyswarm stack wait` shows for an unfinished release."""

    stack: str
    number: int


class SinglePointsQuery(Query[NodeLossReport], frozen=True):
    """What `pyswarm why --each` lists."""


class RestrictionQuery(Query[str], frozen=True):
    """The reason why the viewer is limited to scaling and restarting a service, or "" if there is no such limit."""

    service_id: str


class EventsQuery(Query[tuple[control_pb2.ClusterEvent, ...]], frozen=True):
    """The newest events first. `service` and `node` are names, and also select the events of their tasks."""

    kind: str = ""
    service: str = ""
    node: str = ""
    node_id: str = ""
    """Selects the events of the node itself, whose name may change or repeat."""
    text: str = ""


class AuditLog(Struct, frozen=True):
    """The newest records first. `warnings` explain why records may be missing."""

    records: tuple[Record, ...] = ()
    warnings: tuple[str, ...] = ()


class AuditQuery(Query[AuditLog], frozen=True):
    """The newest matching records: of the last seven days, or of the whole log in a search. Needs an admin."""

    text: str = ""
    only_refused: bool = False

    @property
    def is_search(self) -> bool:
        return bool(self.text) or self.only_refused


class AlertsQuery(Query[alerts_pb2.ListAlertsResponse], frozen=True):
    """What `pyswarm alerts` lists."""


class BackupsQuery(Query[BackupOverview], frozen=True):
    """The managed volumes and, unless the viewer is limited to stacks, the backup targets."""


class NodeVolumes(Struct, frozen=True):
    """The rows of `volume ls --nodes`. `failures` has the reason for each node that is missing, by its name."""

    rows: tuple[Row, ...] = ()
    failures: tuple[tuple[str, str], ...] = ()


class NodeVolumesQuery(Query[NodeVolumes], frozen=True):
    """The volumes that the nodes report. With `with_sizes`, each node walks all files of its volumes."""

    with_sizes: bool = False


class SecretsQuery(Query[Sequence[Secret]], frozen=True):
    """The secrets. The managers never send their content."""


class ConfigsQuery(Query[Sequence[Config]], frozen=True):
    """All configs, or the one with this id or name. Users with the viewer role do not receive the content."""

    name: str = ""


class NetworksQuery(Query[NetworkList], frozen=True):
    """The cluster's networks."""


class ImagesQuery(Query[tuple[layers_pb2.ClusterImageStatus, ...]], frozen=True):
    """The images that are stored in the cluster."""


class RoutesQuery(Query[RouteOverview], frozen=True):
    """The routes with their certificates and the proxy's ports."""

    with_traffic: bool = False


class RaftQuery(Query[Mapping[str, Any]], frozen=True):
    """The Raft status, as `raft_json` in cli/view/cluster/raft.py returns it."""


class Usage(Struct, frozen=True):
    """The latest usage by id. usage.proto describes how a missing sample is represented."""

    services: Mapping[str, usage_pb2.ServiceUsage] = {}
    nodes: Mapping[str, usage_pb2.NodeUsage] = {}
    tasks: Mapping[str, usage_pb2.TaskUsage] = {}


class UsageQuery(Query[Usage], frozen=True):
    """The fields are those of `GetUsageRequest`."""

    with_services: bool = False
    with_nodes: bool = False
    with_tasks: bool = False
    services: tuple[str, ...] = ()
    stack: str = ""
    nodes: tuple[str, ...] = ()
    task_ids: tuple[str, ...] = ()


class HistoryQuery(Query[usage_pb2.GetUsageHistoryResponse], frozen=True):
    """The fields are those of `GetUsageHistoryRequest`: at most 200 ids."""

    services: tuple[str, ...] = ()
    nodes: tuple[str, ...] = ()
    max_points: int = 0


class ClusterView(Struct, frozen=True, kw_only=True):
    """A snapshot of the cluster. `nodes` are sorted by hostname and `services` by name, in natural order.

    All mappings are by id. If `outage` is set, it explains why the managers cannot be read, and the data is as it was
    at `outage_since`. `warnings` are those of `pyswarm info`.
    """

    name: str
    viewer: Viewer
    now: float
    nodes: Mapping[str, Node] = {}
    services: Mapping[str, ServiceRow] = {}
    node_tasks: Mapping[str, TaskCounts] = {}
    service_tasks: Mapping[str, TaskCounts] = {}
    warnings: tuple[str, ...] = ()
    outage: str = ""
    outage_since: float = 0.0
    command: str = "pyswarm"
    """The command prefix for this cluster, such as `pyswarm --context prod`."""
    has_terminal: bool = False
    port_access: PortAccess = "nodes"
    results: Mapping[Query[Any], Result[Any]] = {}

    def result(self, query: Query[T]) -> Result[T]:
        return self.results.get(query) or Result()

    def tasks_of_node(self, node_id: str) -> TaskCounts:
        return self.node_tasks.get(node_id, _NO_TASKS)

    def tasks_of_service(self, service_id: str) -> TaskCounts:
        return self.service_tasks.get(service_id, _NO_TASKS)


_NO_TASKS: Final = TaskCounts()
