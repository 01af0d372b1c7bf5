"""What detection reads."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from pyswarm.common.clock import Clock
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.features.metrics.counters import ManagerCounters
from pyswarm.manager.features.routes.proxy_reports import QueryPort
from pyswarm.manager.features.usage.collector import LeaderUsage
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.store.store import Store
from pyswarm.proto.v1 import ca_pb2, metrics_pb2, raft_pb2

if TYPE_CHECKING:
    from pyswarm.manager.features.alerts.detection import Detector


@dataclass(kw_only=True)
class AlertSources:
    node_id: str
    store: Store
    clock: Clock
    pools: PoolReports
    usage: LeaderUsage
    counters: ManagerCounters
    read_barrier: Callable[[], Awaitable[object]]
    dispatcher: Callable[[], Dispatcher | None]
    """Returns None unless this manager is the leader."""
    raft_status: Callable[[], Awaitable[raft_pb2.RaftStatusResponse]]
    manager_metrics: Callable[[], Awaitable[metrics_pb2.ListManagerMetricsResponse]]
    external_cas: Callable[[], Awaitable[ca_pb2.CheckExternalCAsResponse]]
    query_port: QueryPort
    detector: "Detector | None" = None
    """Created by the first detection, and shared by the leader's loop and the API."""
