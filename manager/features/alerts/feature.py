"""What alerts add to a manager: detection, which reads the other features, and notifications."""

from functools import partial

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.alerts.loop import drive_notifications, report_lost_leader
from pyswarm.manager.features.alerts.notifications_servicer import NotificationsServicer
from pyswarm.manager.features.alerts.servicer import AlertsServicer
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.manager.features.metrics.counters import ManagerCounters
from pyswarm.manager.features.metrics.servicer import MetricsServicer
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.usage.collector import LeaderUsage
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.proto.v1 import (
    ca_pb2,
    metrics_pb2,
    raft_pb2,
)
from pyswarm.proto.v1.alerts_pb2_grpc import add_AlertsServicer_to_server
from pyswarm.proto.v1.notifications_pb2_grpc import add_NotificationsServicer_to_server


def alerts(
    parts: ManagerParts, pools: PoolReports, samples: LeaderUsage, counters: ManagerCounters, metrics: MetricsServicer
) -> Feature:
    store, engine, clock = parts.store, parts.engine, parts.clock
    sources = AlertSources(
        node_id=parts.config.node_id,
        store=store,
        clock=clock,
        pools=pools,
        usage=samples,
        counters=counters,
        read_barrier=engine.read_barrier,
        dispatcher=parts.dispatcher,
        raft_status=lambda: parts.raft_operations.GetStatus(raft_pb2.RaftStatusRequest(), None),
        manager_metrics=lambda: metrics.ListManagerMetrics(metrics_pb2.ListManagerMetricsRequest(), None),
        external_cas=lambda: parts.ca_status.CheckExternalCAs(ca_pb2.CheckExternalCAsRequest(), None),
        query_port=parts.relay.query_port,
    )
    notifications = NotificationsServicer(**parts.store_access)
    return Feature(
        name="alerts",
        services=[
            partial(add_AlertsServicer_to_server, AlertsServicer(sources)),
            partial(add_NotificationsServicer_to_server, notifications),
        ],
        manager_loops=[Loop("alerts", lambda _: report_lost_leader(store, engine, clock, parts.config.paths.manager))],
        leader_loops=lambda _: [Loop("alerts", partial(drive_notifications, sources, parts.writer, parts.entropy))],
    )
