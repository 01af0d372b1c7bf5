"""Create a manager's gRPC servicers, and assign them to its three listeners, which daemon.py starts.

Each servicer is created at its first call. Those that every cluster needs, or that a new leader needs at once, are
imported here; the others are imported by their factories, so that an unused feature takes no memory.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import cached_property
from typing import Any, NamedTuple

import grpc.aio

from pyswarm.common.clock import Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rpc.forward import LeaderForwarder
from pyswarm.common.rpc.lazy_service import lazy_service
from pyswarm.common.rpc.server import AddServicer
from pyswarm.manager.api.audit.auditor import Auditor
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.control.explain import AutoscaleStatusOf
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.api.discovery import DiscoveryServicer
from pyswarm.manager.api.identity.audit import AuditServicer
from pyswarm.manager.api.identity.ca import BootstrapServicer, CAServicer, CAStatusServicer, LocalCAServicer
from pyswarm.manager.api.identity.root_rotation import RootRotationsServicer
from pyswarm.manager.api.identity.user_certificates import UserBootstrapServicer
from pyswarm.manager.api.identity.users import UsersServicer
from pyswarm.manager.api.images import ClusterImagesServicer
from pyswarm.manager.api.logs import LogBroker, LogBrokerServicer, LogsServicer
from pyswarm.manager.api.needs import NeedsServicer
from pyswarm.manager.api.networks import NetworksServicer
from pyswarm.manager.api.overview.servicer import OverviewServicer
from pyswarm.manager.api.raft import RaftMembershipServicer
from pyswarm.manager.api.raft_status import CONFIRM_TIMEOUT_SECONDS, RaftOperationsServicer
from pyswarm.manager.api.relay.servicer import RelayServicer
from pyswarm.manager.config import ManagerConfig
from pyswarm.manager.core.ca.signer import Signer
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.servicer import DispatcherServicer
from pyswarm.manager.features.alerts.notifications_servicer import NotificationsServicer
from pyswarm.manager.features.alerts.servicer import AlertsServicer
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.manager.features.backups.contents_servicer import TargetBackupsServicer
from pyswarm.manager.features.backups.targets_servicer import BackupTargetsServicer
from pyswarm.manager.features.metrics.counters import ManagerCounters
from pyswarm.manager.features.metrics.servicer import MetricsServicer
from pyswarm.manager.features.reboots.loop import health_reader
from pyswarm.manager.features.reboots.servicer import RollingRebootsServicer
from pyswarm.manager.features.routes.servicer import RoutesServicer
from pyswarm.manager.features.usage.servicer import UsageServicer
from pyswarm.manager.features.volumes.api.node_storage import NodeStorageServicer
from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.features.volumes.api.volumes import VolumesServicer
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.reports import VolumeReportsServicer
from pyswarm.manager.raft.engine import RaftEngine
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.v1 import (
    alerts_pb2,
    audit_pb2,
    backup_targets_pb2,
    ca_pb2,
    control_pb2,
    dispatcher_pb2,
    layers_pb2,
    logs_pb2,
    metrics_pb2,
    needs_pb2,
    networks_pb2,
    node_storage_pb2,
    notifications_pb2,
    overview_pb2,
    raft_pb2,
    reboots_pb2,
    root_rotation_pb2,
    routes_pb2,
    usage_pb2,
    users_pb2,
    volume_jobs_pb2,
    volumes_pb2,
)


class Services(NamedTuple):
    """What each `ListenerKind` serves; authorization is per method."""

    mutual: list[AddServicer]
    bootstrap: list[AddServicer]
    local: list[AddServicer]


@dataclass(kw_only=True)
class Servicers:
    """The parts of a manager that servicers use, and the factories that create servicers from them."""

    config: ManagerConfig
    engine: RaftEngine
    store: Store
    writer: Writer
    broker: LogBroker
    auditor: Auditor
    recorder: Recorder
    counters: ManagerCounters
    pools: PoolReports
    open_channel: Callable[[str], grpc.aio.Channel]
    forwarder: LeaderForwarder
    signer: Signer
    clock: Clock
    check_time: Callable[[], None]
    dispatcher: Callable[[], Dispatcher | None]
    """Returns None unless this manager is the leader."""
    ping: Callable[[str], Awaitable[raft_pb2.RaftPingResponse]]
    fetch_report: Callable[[str], Awaitable[raft_pb2.RaftMemberReport]]
    """Calls the manager at an address, as `ping` does."""
    autoscale_status: AutoscaleStatusOf

    def by_listener(self) -> Services:
        shared = [
            self._relay.add_to_server,
            lazy_service(alerts_pb2, "Alerts", self._alerts),
            lazy_service(audit_pb2, "Audit", self._audit),
            lazy_service(backup_targets_pb2, "BackupTargets", self._backup_targets),
            lazy_service(backup_targets_pb2, "TargetBackups", self._target_backups),
            lazy_service(ca_pb2, "CAStatus", lambda: self._ca_status),
            lazy_service(control_pb2, "Control", self._control),
            lazy_service(layers_pb2, "ClusterImages", self._cluster_images),
            lazy_service(logs_pb2, "Logs", lambda: LogsServicer(self.broker, self.engine)),
            lazy_service(metrics_pb2, "Metrics", lambda: self._metrics),
            lazy_service(needs_pb2, "Needs", self._needs),
            lazy_service(networks_pb2, "Networks", self._networks),
            lazy_service(node_storage_pb2, "NodeStorage", self._node_storage),
            lazy_service(node_storage_pb2, "StackVolumes", self._stack_volumes),
            lazy_service(notifications_pb2, "Notifications", self._notifications),
            lazy_service(overview_pb2, "Overview", self._overview),
            lazy_service(raft_pb2, "RaftMembership", self._raft_membership),
            lazy_service(raft_pb2, "RaftOperations", lambda: self._raft_operations),
            lazy_service(reboots_pb2, "RollingReboots", self._rolling_reboots),
            lazy_service(root_rotation_pb2, "RootRotations", self._root_rotations),
            lazy_service(routes_pb2, "Routes", self._routes),
            lazy_service(usage_pb2, "Usage", self._usage),
            lazy_service(users_pb2, "Users", self._users),
            lazy_service(volumes_pb2, "Volumes", self._volumes),
        ]
        return Services(
            mutual=[
                *shared,
                lazy_service(ca_pb2, "CA", lambda: self.ca),
                lazy_service(control_pb2, "Discovery", self._discovery),
                lazy_service(dispatcher_pb2, "Dispatcher", lambda: DispatcherServicer(self.dispatcher)),
                lazy_service(logs_pb2, "LogBroker", lambda: LogBrokerServicer(self.broker)),
                lazy_service(volume_jobs_pb2, "VolumeReports", self._volume_reports),
            ],
            bootstrap=[
                lazy_service(ca_pb2, "Bootstrap", lambda: BootstrapServicer(**self._issuer_args)),
                lazy_service(users_pb2, "UserBootstrap", self._user_bootstrap),
            ],
            local=[*shared, lazy_service(ca_pb2, "LocalCA", self._local_ca)],
        )

    # -- objects with more than one user

    @cached_property
    def ca(self) -> CAServicer:
        return CAServicer(**self._issuer_args)

    @cached_property
    def alert_sources(self) -> AlertSources:
        return AlertSources(
            node_id=self.config.node_id,
            store=self.store,
            clock=self.clock,
            pools=self.pools,
            counters=self.counters,
            read_barrier=self.engine.read_barrier,
            dispatcher=self.dispatcher,
            raft_status=lambda: self._raft_operations.GetStatus(raft_pb2.RaftStatusRequest(), None),
            manager_metrics=lambda: self._metrics.ListManagerMetrics(metrics_pb2.ListManagerMetricsRequest(), None),
            external_cas=lambda: self._ca_status.CheckExternalCAs(ca_pb2.CheckExternalCAsRequest(), None),
            query_port=self._relay.query_port,
        )

    @cached_property
    def _ca_status(self) -> CAStatusServicer:
        return CAStatusServicer(self.store, self.signer)

    @cached_property
    def _raft_operations(self) -> RaftOperationsServicer:
        return RaftOperationsServicer(
            report=self.engine.report,
            confirm=lambda: self.engine.read_barrier(timeout_seconds=CONFIRM_TIMEOUT_SECONDS),
            rotate_key=self.engine.rotate_key,
            members=self.engine.members,
            store=self.store,
            fetch_report=self.fetch_report,
        )

    @cached_property
    def _relay(self) -> RelayServicer:
        return RelayServicer(
            consensus=self.engine,
            broker=self.broker,
            recorder=self.recorder,
            forwarder=self.forwarder,
            dispatcher=self.dispatcher,
            **self._common_args,
        )

    @cached_property
    def _metrics(self) -> MetricsServicer:
        return MetricsServicer(
            self.counters,
            engine=self.engine,
            clock=self.clock,
            dispatcher=self.dispatcher,
            open_channel=self.open_channel,
            relay_bytes=lambda: self._relay.relayed_bytes,
        )

    @property
    def _common_args(self) -> dict[str, Any]:
        return {"store": self.store, "writer": self.writer, "clock": self.clock, "entropy": SYSTEM_ENTROPY}

    @property
    def _issuer_args(self) -> dict[str, Any]:
        return {**self._common_args, "check_time": self.check_time, "signer": self.signer}

    # -- factories

    def _control(self) -> object:
        return ControlServicer(
            consensus=self.engine,
            runtime_socket=self.config.paths.runtime_socket,
            autoscale_status=self.autoscale_status,
            **self._common_args,
        )

    def _local_ca(self) -> object:
        return LocalCAServicer(node_id=self.config.node_id, **self._issuer_args)

    def _raft_membership(self) -> object:
        return RaftMembershipServicer(consensus=self.engine, writer=self.writer, ping=self.ping)

    def _alerts(self) -> object:
        return AlertsServicer(self.alert_sources)

    def _audit(self) -> object:
        return AuditServicer(
            auditor=self.auditor,
            recorder=self.recorder,
            store=self.store,
            consensus=self.engine,
            clock=self.clock,
            open_channel=self.open_channel,
        )

    def _backup_targets(self) -> object:
        return BackupTargetsServicer(store=self.store, writer=self.writer, consensus=self.engine, clock=self.clock)

    def _cluster_images(self) -> object:
        return ClusterImagesServicer(
            store=self.store, writer=self.writer, consensus=self.engine, clock=self.clock, dispatcher=self.dispatcher
        )

    def _discovery(self) -> object:
        return DiscoveryServicer(self.store, self.engine)

    def _needs(self) -> object:
        return NeedsServicer(self.store, self.broker.questions, self.pools)

    def _networks(self) -> object:
        return NetworksServicer(store=self.store, writer=self.writer, consensus=self.engine, entropy=SYSTEM_ENTROPY)

    def _node_storage(self) -> object:
        return NodeStorageServicer(self.store, self._relay.query_storage)

    def _notifications(self) -> object:
        return NotificationsServicer(store=self.store, writer=self.writer, consensus=self.engine, clock=self.clock)

    def _overview(self) -> object:
        return OverviewServicer(self.store, self.engine, self.clock)

    def _rolling_reboots(self) -> object:
        read_health = health_reader(self.engine, self.engine.report, self.pools, self.clock)
        return RollingRebootsServicer(consensus=self.engine, read_health=read_health, **self._common_args)

    def _root_rotations(self) -> object:
        return RootRotationsServicer(consensus=self.engine, **self._issuer_args)

    def _routes(self) -> object:
        return RoutesServicer(
            store=self.store,
            writer=self.writer,
            consensus=self.engine,
            clock=self.clock,
            broker=self.broker,
            query_port=self._relay.query_port,
        )

    def _stack_volumes(self) -> object:
        return StackVolumesServicer(
            store=self.store,
            writer=self.writer,
            consensus=self.engine,
            recorder=self.recorder,
            query_node=self._relay.query_storage,
        )

    def _target_backups(self) -> object:
        return TargetBackupsServicer(consensus=self.engine, recorder=self.recorder, **self._common_args)

    def _usage(self) -> object:
        return UsageServicer(store=self.store, consensus=self.engine, clock=self.clock, dispatcher=self.dispatcher)

    def _user_bootstrap(self) -> object:
        return UserBootstrapServicer(
            store=self.store,
            writer=self.writer,
            consensus=self.engine,
            signer=self.signer,
            clock=self.clock,
            check_time=self.check_time,
        )

    def _users(self) -> object:
        return UsersServicer(consensus=self.engine, **self._common_args)

    def _volume_reports(self) -> object:
        return VolumeReportsServicer(store=self.store, writer=self.writer, clock=self.clock, pools=self.pools)

    def _volumes(self) -> object:
        return VolumesServicer(consensus=self.engine, pools=self.pools, **self._common_args)
