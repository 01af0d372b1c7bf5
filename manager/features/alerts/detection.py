"""Read the figures that the exporter reads too, and apply the predicates to them.

Work that grows with the cluster runs in slices or in a thread. Only the managers, the external CAs and a bounded number
of the proxy's tasks are contacted; the nodes' usage comes from their heartbeats.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import chain
from math import inf
from typing import Final

from pyswarm.common.alerts.catalogue import RATE_WINDOW_SECONDS, RULES, WINDOW_SECONDS, is_due
from pyswarm.common.log import get_logger
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.leader.failures import failure_cause
from pyswarm.manager.core.references.proxy_network import has_routes
from pyswarm.manager.core.tasks.node_reboots import rebooting_node_ids
from pyswarm.manager.features.alerts.counter_window import GAP_SECONDS_MAX, CounterWindow
from pyswarm.manager.features.alerts.predicates import cluster
from pyswarm.manager.features.alerts.predicates.cluster import floating_address_alerts
from pyswarm.manager.features.alerts.predicates.daemons import daemon_alerts
from pyswarm.manager.features.alerts.predicates.deferred_defaults import deferred_default_alerts
from pyswarm.manager.features.alerts.predicates.failures import failure_alerts, follower_failure_alerts
from pyswarm.manager.features.alerts.predicates.findings import (
    Findings,
    Unknown,
    incomplete_detection,
    merge_findings,
)
from pyswarm.manager.features.alerts.predicates.kept_files import kept_file_alerts
from pyswarm.manager.features.alerts.predicates.left_data import left_data_alerts
from pyswarm.manager.features.alerts.predicates.plain_paths import plain_path_alerts
from pyswarm.manager.features.alerts.predicates.routes import proxies_to_ask, request_counters, route_alerts
from pyswarm.manager.features.alerts.predicates.services import full_layer_alerts, service_alerts
from pyswarm.manager.features.alerts.predicates.stuck import overdue_run_alerts, restarting_container_alerts
from pyswarm.manager.features.alerts.predicates.volumes import volume_alerts
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.manager.features.alerts.standby_checks import StandbyChecks
from pyswarm.manager.features.metrics.figures import fill_cluster_metrics
from pyswarm.manager.features.metrics.servicer import ca_metrics
from pyswarm.manager.features.reboots.alerts import reboot_alerts
from pyswarm.manager.features.releases.alerts import release_alerts
from pyswarm.manager.features.routes.proxy_reports import ask_proxies
from pyswarm.manager.features.usage.collector import REUSE_SECONDS_PER_TASK
from pyswarm.manager.features.usage.disk_quotas import disk_quota_alerts
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.time_slices import run_sliced
from pyswarm.proto.errors import NotLeader, SwarmError
from pyswarm.proto.model.alerts import Alert

log = get_logger(__name__)


def _rules(*prefixes: str) -> tuple[str, ...]:
    return tuple(name for name in RULES if name.removeprefix("Pyswarm").startswith(prefixes))


# The rules that cannot be decided while their source fails.
_MANAGER_RULES: Final = _rules("ManagerDown", "SlowFsync")
_VOLUME_RULES: Final = _rules("Volume", "ClusterBackup", "BackupTarget")
_ROUTE_RULES: Final = _rules("Proxy", "Route")
_NODE_RULES: Final = _rules("Node", "Disk")
_SERVICE_RULES: Final = _rules("Replicas", "Port", "Tasks", "OutOfMemory", "Update", "CronRunFailed", "Autoscaler")
_METRIC_RULES: Final = (
    _NODE_RULES
    + _SERVICE_RULES
    + _rules("RootCA", "LeaderChanges", "Container", "FilesKept", "Daemon", "WritableLayer")
)

SNAPSHOT_RULES: Final[tuple[tuple[str, tuple[str, ...], Callable[[Snapshot, float], Findings]], ...]] = (
    ("the reboots", _rules("Reboot"), reboot_alerts),
    ("the releases", _rules("Release"), release_alerts),
    ("the scheduled jobs", _rules("CronRunOverdue"), overdue_run_alerts),
    ("the floating address", _rules("FloatingAddress"), floating_address_alerts),
    ("the quotas", _rules("Quota"), disk_quota_alerts),
    ("the deferred defaults", _rules("DefaultsPending"), deferred_default_alerts),
    ("the data that was left behind", _rules("DataLeftBehind"), left_data_alerts),
    ("the paths between nodes", _rules("PathUnencrypted"), plain_path_alerts),
)
"""Further sources, their rules, and predicates that need only the store and the time. They run on the event loop."""

REUSE_SECONDS_MAX: Final = 10.0
"""The longest that callers share one detection, in a large cluster, and how long they share the managers' status."""

EXTERNAL_CA_SECONDS: Final = 60.0
TIMEOUT_SECONDS: Final = 12.0

_FindingList = list[Alert | Unknown | None]


async def detect_problems(sources: AlertSources, previous: Iterable[Alert] = ()) -> tuple[Alert, ...]:
    """Return all current problems, also those that are not due yet. Raises SwarmError unless this manager leads.

    `previous` are the alerts of the stored incidents. An alert that is missing from the result is resolved: one that
    cannot be decided, for example because a node has yet to report to a new leader, is returned as it was.
    """
    if sources.detector is None:
        sources.detector = Detector(sources)
    return await sources.detector.detect(previous)


def own_failure_alerts(sources: AlertSources) -> Iterator[Alert]:
    snapshot = sources.store.view
    return failure_alerts(snapshot, sources.counters.failure_log.current(snapshot), node_id=sources.node_id)


class Detector:
    """Keeps what one detection passes on to the next: its alerts, the counters' windows and recent responses."""

    def __init__(self, sources: AlertSources) -> None:
        self._sources = sources
        self._lock = asyncio.Lock()
        self._alerts: tuple[Alert, ...] = ()
        self._decided_keys: Collection[str] = ()
        self._detected_at = -inf
        self._rounds = 0
        self._standbys = StandbyChecks(sources.clock)
        self._responses: dict[str, tuple[float, _FindingList]] = {}
        self._failures: CounterWindow[str] = CounterWindow(WINDOW_SECONDS)
        self._fatal_oom_kills: CounterWindow[str] = CounterWindow(WINDOW_SECONDS)
        self._oom_kills: CounterWindow[str] = CounterWindow(WINDOW_SECONDS)
        self._journal_writes: CounterWindow[tuple[str, bool]] = CounterWindow(RATE_WINDOW_SECONDS)
        self._requests: CounterWindow[tuple[str, bool]] = CounterWindow(RATE_WINDOW_SECONDS)

    async def detect(self, stored_alerts: Iterable[Alert]) -> tuple[Alert, ...]:
        sources, stored = self._sources, {alert.key: alert for alert in stored_alerts}
        async with self._lock:
            await sources.read_barrier()
            snapshot, now = sources.store.view, sources.clock.now()
            age_seconds = sources.clock.monotonic() - self._detected_at
            reuse_seconds = min(snapshot.count("task") * REUSE_SECONDS_PER_TASK, REUSE_SECONDS_MAX)
            if age_seconds < reuse_seconds and all(key in self._decided_keys for key in stored):
                return self._alerts
            previous = {alert.key: alert for alert in self._alerts} if age_seconds <= GAP_SECONDS_MAX else {}
            firing = {key for key, a in previous.items() if not a.caused_by and is_due(a, now=now - age_seconds)}
            previous, firing = stored | previous, firing.union(stored)

            findings = await self._findings(snapshot, previous.keys(), firing, now)
            steps = merge_findings(findings, previous, firing, rebooting_node_ids=rebooting_node_ids(snapshot), now=now)
            alerts = await run_sliced(steps, sources.clock)
            self._alerts, self._detected_at = tuple(alerts), sources.clock.monotonic()
            self._decided_keys = {*stored, *(alert.key for alert in alerts)}
            return self._alerts

    async def _findings(
        self, snapshot: Snapshot, previous_keys: Collection[str], firing: Collection[str], now: float
    ) -> Findings:
        sources = self._sources
        if (dispatcher := sources.dispatcher()) is None:
            raise NotLeader
        reads = [
            self._read("the managers' status", _MANAGER_RULES, lambda: self._manager_findings(snapshot)),
            self._read("the external CAs", _rules("ExternalCA"), self._ca_findings, EXTERNAL_CA_SECONDS),
            _isolated_read("the volumes", _VOLUME_RULES, self._volume_findings(snapshot, now)),
            _isolated_read("the routes", _ROUTE_RULES, self._route_findings(snapshot, previous_keys, now)),
        ]
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(read, name="detect-problems") for read in reads]
            try:
                metric_findings = await self._metric_findings(snapshot, dispatcher, firing, now)
            except Exception as error:  # noqa: BLE001 - _failed_source logs it
                metric_findings = iter(_failed_source("the cluster's metrics", _METRIC_RULES, error))
        return chain(
            metric_findings,
            own_failure_alerts(sources),
            *(task.result() for task in tasks),
            *(_isolated(source, rules, partial(find, snapshot, now)) for source, rules, find in SNAPSHOT_RULES),
        )

    async def _metric_findings(
        self, snapshot: Snapshot, dispatcher: Dispatcher, firing: Collection[str], now: float
    ) -> Findings:
        sources = self._sources
        metrics = ca_metrics(snapshot)
        steps = fill_cluster_metrics(
            metrics,
            snapshot,
            rights=UNRESTRICTED,
            outcomes=sources.counters.outcomes,
            certificate_expiry=dispatcher.nodes.clocks.certificate_expiry,
            now=now,
        )
        await run_sliced(steps, sources.clock)
        usage = await sources.usage.collector.summary()
        monotonic = sources.clock.monotonic()
        self._failures.record({"leader": dict(sources.counters.outcomes.failures)}, now=monotonic)
        self._fatal_oom_kills.record({"leader": dict(sources.counters.outcomes.oom_kills)}, now=monotonic)
        self._oom_kills.record({"leader": dict(sources.usage.collector.oom_kills.totals)}, now=monotonic)
        changes = sources.counters.leader_changes_within(WINDOW_SECONDS)
        return chain(
            _isolated("the nodes", _NODE_RULES, lambda: cluster.node_alerts(snapshot, metrics, usage.nodes, now=now)),
            _isolated(
                "the containers",
                _rules("Container"),
                lambda: restarting_container_alerts(snapshot, usage.nodes, firing),
            ),
            _isolated("the daemons", _rules("Daemon"), lambda: daemon_alerts(snapshot, usage.nodes, firing)),
            _isolated("the kept files", _rules("FilesKept"), lambda: kept_file_alerts(snapshot, usage.nodes)),
            _isolated(
                "the layers", _rules("WritableLayer"), lambda: full_layer_alerts(snapshot, metrics, usage.services)
            ),
            _isolated("the root CA", _rules("RootCA"), lambda: cluster.root_ca_alerts(snapshot, metrics, now=now)),
            _isolated(
                "the leader changes",
                _rules("LeaderChanges"),
                lambda: cluster.leader_change_alerts(changes, is_window_full=self._failures.is_full),
            ),
            _isolated(
                "the services",
                _SERVICE_RULES,
                lambda: service_alerts(
                    snapshot,
                    metrics,
                    failures=self._failures,
                    fatal_oom_kills=self._fatal_oom_kills,
                    survived_oom_kills=self._oom_kills,
                    firing=firing,
                    now=now,
                ),
            ),
        )

    async def _read(
        self,
        source: str,
        rules: Iterable[str],
        read: Callable[[], Awaitable[_FindingList]],
        reuse_seconds: float = REUSE_SECONDS_MAX,
    ) -> _FindingList:
        """Return recent findings from other machines. If they cannot be read, `rules` are unknown."""
        started_at = self._sources.clock.monotonic()
        read_at, findings = self._responses.get(source, (-inf, []))
        if started_at - read_at >= reuse_seconds:
            try:
                async with asyncio.timeout(TIMEOUT_SECONDS):
                    findings = await read()
            except Exception as error:  # noqa: BLE001 - _failed_source logs it
                findings = _failed_source(source, rules, error)
            self._responses[source] = started_at, findings
        return findings

    async def _manager_findings(self, snapshot: Snapshot) -> _FindingList:
        status, response = await asyncio.gather(self._sources.raft_status(), self._sources.manager_metrics())
        counters = {manager.node_id: cluster.fsync_counters(manager) for manager in response.managers}
        self._journal_writes.record(counters, now=self._sources.clock.monotonic())
        followers = [manager for manager in response.managers if manager.node_id != self._sources.node_id]
        return [
            *cluster.manager_alerts(snapshot, status),
            *cluster.fsync_alerts(snapshot, self._journal_writes),
            *follower_failure_alerts(snapshot, followers),
        ]

    async def _ca_findings(self) -> _FindingList:
        stored = self._sources.store.view.cluster
        has_external_cas = stored is not None and stored.root_ca.external_cas
        return list(cluster.external_ca_alerts(await self._sources.external_cas())) if has_external_cas else []

    async def _volume_findings(self, snapshot: Snapshot, now: float) -> _FindingList:
        if not (snapshot.count("volume") or snapshot.count("location") or snapshot.count("target")):
            return []
        pools = self._sources.pools
        standbys = _isolated(
            "the standbys", _rules("VolumeStandbyBlocked"), lambda: self._standbys.findings(snapshot, pools, now=now)
        )
        return await asyncio.to_thread(lambda: [*volume_alerts(snapshot, pools, now=now), *standbys])

    async def _route_findings(self, snapshot: Snapshot, previous_keys: Collection[str], now: float) -> _FindingList:
        if not has_routes(snapshot):
            return []
        self._rounds += 1
        tasks = await asyncio.to_thread(proxies_to_ask, snapshot, previous_keys, round=self._rounds)
        reports = await ask_proxies(snapshot, self._sources.query_port, with_traffic=True, now=now, tasks=tasks)
        counters = {report.status.task_id: request_counters(report) for report in reports if report.traffic is not None}
        self._requests.record(counters, now=self._sources.clock.monotonic())
        return await asyncio.to_thread(lambda: list(route_alerts(snapshot, reports, self._requests, now=now)))


def _isolated(source: str, rules: Iterable[str], find: Callable[[], Findings]) -> Findings:
    """Keep a bug in one predicate from stopping the others."""
    try:
        yield from find()
    except Exception as error:  # noqa: BLE001 - _failed_source logs it
        yield from _failed_source(source, rules, error)


async def _isolated_read(source: str, rules: Iterable[str], read: Awaitable[_FindingList]) -> _FindingList:
    try:
        return await read
    except Exception as error:  # noqa: BLE001 - _failed_source logs it
        return _failed_source(source, rules, error)


def _failed_source(source: str, rules: Iterable[str], error: Exception) -> _FindingList:
    """Call this while handling `error`, so that a bug is logged with its traceback."""
    if not isinstance(error, SwarmError | TimeoutError):
        log.exception("failed to detect problems; some alerts can neither begin nor end", source=source)
    return [incomplete_detection(source, cause=failure_cause(error)), *map(Unknown, rules)]
