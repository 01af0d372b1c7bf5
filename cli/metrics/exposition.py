"""Turn one scrape's readings into Prometheus' text format (no I/O).

Nothing is kept between scrapes, so a removed object's series disappear. An unknown value has no series.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Final

from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from pyswarm.cli.metrics.catalog import METRICS, PREFIX
from pyswarm.cli.metrics.readings import Readings
from pyswarm.cli.view.services.routes import RouteOverview
from pyswarm.cli.view.volumes.managed_volumes import UNHEALTHY_STATES, VolumeReport, last_backup_at
from pyswarm.common.docker_api.cluster_volume_json import ClusterVolumeInfo
from pyswarm.common.printable import escape_line
from pyswarm.common.values.routes import ANY_HOST
from pyswarm.proto.model.route_traffic import LATENCY_BOUNDS_MILLISECONDS, RequestCounts
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import metrics_pb2, raft_pb2, usage_pb2

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"


def render(readings: Readings) -> bytes:
    series = _Series()
    series.add("up", readings.failure is None)
    if readings.raft is not None:
        _add_raft_status(series, readings.raft)
        for manager in readings.managers.managers if readings.managers is not None else ():
            _add_manager(series, manager, hostname=readings.raft.hostnames.get(manager.node_id, ""))
    if readings.cluster is not None:
        _add_cluster(series, readings.cluster)
    if readings.usage is not None:
        _add_usage(series, readings.usage)
        if readings.per_task:
            _add_task_usage(series, readings.usage)
        if readings.cluster is not None:
            _add_oom_kills(series, readings.cluster, readings.usage)
            _add_full_layers(series, readings.cluster, readings.usage)
    if readings.external_cas is not None:
        for url, problem in {ca.url: ca.problem for ca in readings.external_cas.external_cas}.items():
            series.add("external_ca_up", not problem, url)
    if readings.backups is not None:
        for report in readings.backups.volumes:
            _add_volume(series, report)
        for target in readings.backups.targets:
            _add_backup_target(series, target)
    if readings.routes is not None and readings.routes.routes:
        _add_routes(series, readings.routes)
    registry = CollectorRegistry(auto_describe=False)
    registry.register(series)
    return generate_latest(registry)


class _Series(Collector):
    """Label values are given in the catalog's order. Values with the same name and labels are summed."""

    def __init__(self) -> None:
        self._values: defaultdict[str, defaultdict[tuple[str, ...], float]] = defaultdict(lambda: defaultdict(float))
        self._histograms: defaultdict[str, dict[tuple[str, ...], metrics_pb2.DurationHistogram]] = defaultdict(dict)

    def add(self, name: str, value: float, *labels: str) -> None:
        assert len(labels) == len(METRICS[name].labels), name
        self._values[name][labels] += value

    def add_histogram(self, name: str, histogram: metrics_pb2.DurationHistogram, *labels: str) -> None:
        assert len(labels) == len(METRICS[name].labels), name
        self._histograms[name][labels] = histogram

    def collect(self) -> Iterator[Metric]:
        for name, definition in METRICS.items():
            # The library appends `_total` to a counter's name.
            metric = Metric(PREFIX + name.removesuffix("_total"), definition.help, definition.type)
            for values, value in sorted(self._values[name].items()):
                metric.add_sample(PREFIX + name, _labels(definition.labels, values), value)
            for values, histogram in sorted(self._histograms[name].items()):
                _add_buckets(metric, _labels(definition.labels, values), histogram)
            if metric.samples:
                yield metric


def _labels(names: Sequence[str], values: Sequence[str]) -> dict[str, str]:
    """Escape control characters in label values. Prometheus' format escapes only quotes and newlines."""
    return dict(zip(names, map(escape_line, values), strict=True))


def _add_buckets(metric: Metric, labels: dict[str, str], histogram: metrics_pb2.DurationHistogram) -> None:
    bounds = (*histogram.bounds_seconds, float("inf"))
    for bound, count in zip(bounds, accumulate(histogram.counts), strict=True):
        metric.add_sample(f"{metric.name}_bucket", {**labels, "le": floatToGoString(bound)}, count)  # type: ignore[no-untyped-call]
    metric.add_sample(f"{metric.name}_count", labels, sum(histogram.counts))
    if not math.isnan(histogram.sum_seconds):
        metric.add_sample(f"{metric.name}_sum", labels, histogram.sum_seconds)


def _add_raft_status(series: _Series, status: raft_pb2.RaftStatusResponse) -> None:
    for member in status.group.standings:
        labels = status.hostnames.get(member.member.node_id, ""), member.member.node_id
        series.add("manager_up", member.HasField("report"), *labels)
        if member.HasField("lag"):
            series.add("manager_raft_lag_entries", member.lag, *labels)
        if member.HasField("report"):
            report = member.report
            follows = report.role != raft_pb2.LEADER and bool(report.leader_raft_id)
            series.add("manager_is_leader", report.has_quorum, *labels)
            series.add("manager_has_leader", report.has_quorum or follows, *labels)


def _add_manager(series: _Series, manager: metrics_pb2.ManagerMetrics, *, hostname: str) -> None:
    labels = hostname, manager.node_id
    series.add("manager_leader_changes_total", manager.leader_changes, *labels)
    if manager.HasField("memory_bytes"):
        series.add("manager_memory_bytes", manager.memory_bytes, *labels)
    series.add("manager_relay_bytes_total", manager.relay_bytes, *labels)
    for code, count in manager.requests.items():
        series.add("manager_requests_total", count, *labels, code)
    for feature, count in manager.failures.items():
        series.add("manager_feature_failures", count, *labels, feature)
    series.add_histogram("manager_commit_seconds", manager.commit, *labels)
    series.add_histogram("manager_fsync_seconds", manager.fsync, *labels)
    series.add_histogram("manager_loop_lag_seconds", manager.loop_lag, *labels)


def _add_cluster(series: _Series, cluster: metrics_pb2.ClusterMetrics) -> None:
    for state, count in cluster.nodes_by_state.items():
        series.add("nodes", count, state)
    for state, count in cluster.tasks_by_state.items():
        series.add("tasks", count, state)
    series.add("root_ca_expiry_timestamp_seconds", cluster.root_ca_expires_at)
    series.add("certificate_lifetime_seconds", cluster.certificate_lifetime_seconds)
    for node in cluster.nodes:
        series.add("node_ready", node.is_ready, node.hostname, node.id)
        if node.HasField("certificate_expires_at"):
            series.add("node_certificate_expiry_timestamp_seconds", node.certificate_expires_at, node.hostname, node.id)
    for service in cluster.services:
        labels = service.stack, service.name
        series.add("service_replicas_desired", service.replicas_desired, *labels)
        series.add("service_replicas_running", service.replicas_running, *labels)
        series.add("service_state", 1, *labels, service.state, service.reason)
        series.add("service_replicas_missing", service.replicas_missing, *labels)
        series.add("service_tasks_pending", service.tasks_pending, *labels)
        series.add("service_tasks_not_serving", service.tasks_not_serving, *labels)
        series.add("service_task_failures_total", service.task_failures, *labels)
        series.add("service_update_paused", service.is_update_paused, *labels)
        if service.HasField("rolled_back_at"):
            series.add("service_rollback_timestamp_seconds", service.rolled_back_at, *labels)
        if service.HasField("is_cron_run_failed"):
            series.add("service_cron_run_failed", service.is_cron_run_failed, *labels)
        if service.HasField("cron_run_overdue_at"):
            series.add("service_cron_run_overdue_timestamp_seconds", service.cron_run_overdue_at, *labels)
        if service.HasField("is_autoscale_at_max"):
            series.add("service_autoscale_at_max", service.is_autoscale_at_max, *labels)
        if service.HasField("job_succeeded_at"):
            series.add("service_job_last_success_timestamp_seconds", service.job_succeeded_at, *labels)


def _add_volume(series: _Series, report: VolumeReport) -> None:
    volume = report.volume
    labels = volume.name, report.node, volume.node_id
    for state in UNHEALTHY_STATES if volume.policy.target else ():
        series.add(f"volume_backup_{state}", report.backup_state == state, *labels)
    if succeeded_at := last_backup_at(volume):
        series.add("volume_backup_last_success_timestamp_seconds", succeeded_at, *labels)
    if volume.backups:
        series.add("volume_backup_size_bytes", volume.backups[-1].size_bytes, *labels)
        series.add("volume_backup_pause_seconds", volume.backups[-1].pause_seconds, *labels)
    series.add("volume_retained_copies", len(report.retained_copies), *labels)
    series.add("volume_retained_bytes", sum(copy.size_bytes for copy in report.retained_copies), *labels)
    if info := report.cluster_info:
        series.add("volume_diverged_copies", sum(copy.is_diverged for copy in report.retained_copies), *labels)
        _add_cluster_volume(series, info, *labels)


def _add_cluster_volume(series: _Series, info: ClusterVolumeInfo, *labels: str) -> None:
    problems = {problem.kind for problem in info.status.problems}
    series.add("volume_available", info.is_available, *labels)
    series.add("volume_pool_failed", "pool" in problems, *labels)
    series.add("volume_pool_low", "space" in problems, *labels)
    if info.status.pool.capacity_bytes:
        series.add("volume_pool_used_bytes", info.status.pool.used_bytes, *labels)
        series.add("volume_pool_capacity_bytes", info.status.pool.capacity_bytes, *labels)
    if info.status.next_snapshot_at:
        series.add("volume_snapshot_overdue", "snapshot" in problems, *labels)
    if info.used_bytes is not None:
        series.add("volume_used_bytes", info.used_bytes, *labels)
        series.add("volume_snapshot_bytes", info.status.snapshot_bytes, *labels)
    if info.limit_bytes:
        series.add("volume_limit_bytes", info.limit_bytes, *labels)
    if info.wants_standby:
        series.add("volume_standby_overdue", "standby" in problems, *labels)
    if info.standby_age_seconds is not None:
        series.add("volume_standby_age_seconds", info.standby_age_seconds, *labels)


def _add_backup_target(series: _Series, target: BackupTarget) -> None:
    series.add("backup_target_paused", target.is_paused, target.id)
    series.add("cluster_backup_failed", bool(target.cluster_backup.error), target.id)
    if target.cluster_backup.succeeded_at:
        series.add("cluster_backup_last_success_timestamp_seconds", target.cluster_backup.succeeded_at, target.id)


def _add_routes(series: _Series, overview: RouteOverview) -> None:
    """The routes of a host share its certificate, which is added once."""
    series.add("proxy_up", not overview.proxy_problem)
    for report in overview.routes:
        route = report.route
        path_type = "exact" if route.is_exact_path else "prefix"
        labels = route.host or ANY_HOST, route.path or "/", path_type, route.protocol, report.service_name
        series.add("route_info", 1, *labels)
        series.add("route_up", not report.outage, *labels)
        for traffic in report.traffic:
            _add_request_counts(series, traffic.total, *labels, traffic.task_id)
    for task in overview.proxy_tasks:
        series.add("proxy_task_up", not task.error, task.node_name, task.task_id)
        if not task.error:
            series.add("proxy_task_outdated", task.is_outdated, task.node_name, task.task_id)
    certificates = {report.route.host: report.certificate for report in overview.routes if report.certificate}
    for host, certificate in certificates.items():
        series.add("route_certificate_failed", bool(certificate.error), host, certificate.source)
        if certificate.expires_at:
            series.add("route_certificate_expiry_timestamp_seconds", certificate.expires_at, host, certificate.source)


def _add_request_counts(series: _Series, counts: RequestCounts, *labels: str) -> None:
    """An idle route has counters at 0, so that its first errors are an increase. It has no histogram yet."""
    series.add("route_requests_total", sum(counts.by_latency), *labels)
    series.add("route_errors_total", counts.client_errors, *labels, "4xx")
    series.add("route_errors_total", counts.server_errors, *labels, "5xx")
    if counts.by_latency:
        bounds = [bound / 1000 for bound in LATENCY_BOUNDS_MILLISECONDS]
        # HAProxy 2.6 can only increment a counter, so the sum is unknown.
        histogram = metrics_pb2.DurationHistogram(bounds_seconds=bounds, counts=counts.by_latency, sum_seconds=math.nan)
        series.add_histogram("route_response_seconds", histogram, *labels)


def _add_oom_kills(series: _Series, cluster: metrics_pb2.ClusterMetrics, usage: usage_pb2.GetUsageResponse) -> None:
    """Add OOM kills, whether or not the task survived them. Both counts are needed, or the counter could decrease."""
    survived = {service.service_id: service.oom_kills_total for service in usage.services}
    for service in cluster.services:
        if service.id in survived:
            kills = service.oom_killed_tasks + survived[service.id]
            series.add("service_oom_kills_total", kills, service.stack, service.name)


def _add_full_layers(series: _Series, cluster: metrics_pb2.ClusterMetrics, usage: usage_pb2.GetUsageResponse) -> None:
    layers = {service.service_id: service.usage.layer for service in usage.services if service.usage.HasField("layer")}
    for service in cluster.services:
        if service.has_layer_failures or service.id in layers:
            is_full = service.has_layer_failures or layers[service.id].is_full
            series.add("service_layer_full", is_full, service.stack, service.name)


def _add_usage(series: _Series, usage: usage_pb2.GetUsageResponse) -> None:
    for node in usage.nodes:
        _add_node_usage(series, node)
    for service in usage.services:
        series.add("service_tasks_sampled", service.sampled_tasks, service.stack, service.name)
        if service.HasField("usage"):
            _add_resource_usage(series, "service", service.usage, service.stack, service.name)


def _add_node_usage(series: _Series, node: usage_pb2.NodeUsage) -> None:
    labels, machine = (node.hostname, node.node_id), node.usage
    series.add("node_cpu_cores", node.cpu_reserved_cores, *labels, "reserved")
    series.add("node_memory_bytes", node.memory_reserved_bytes, *labels, "reserved")
    # A node that has never connected has not reported its capacity.
    if node.cpu_total_cores:
        series.add("node_cpu_cores", node.cpu_total_cores, *labels, "total")
    if node.memory_total_bytes:
        series.add("node_memory_bytes", node.memory_total_bytes, *labels, "total")
    if node.HasField("usage"):
        series.add("node_cpu_cores", machine.cpu_cores, *labels, "used")
        series.add("node_memory_bytes", machine.memory_bytes, *labels, "used")
    if machine.daemons:
        series.add("daemon_memory_threshold_bytes", node.daemon_memory_threshold_bytes, *labels)
    for daemon in machine.daemons:
        series.add("daemon_memory_bytes", daemon.memory_bytes, *labels, daemon.name)
        series.add("daemon_open_files", daemon.open_files, *labels, daemon.name)
        series.add("daemon_open_files_limit", daemon.open_files_limit, *labels, daemon.name)
    for name in {container.name for container in node.restarting_containers}:
        series.add("container_restarting", 1, *labels, name)
    if machine.HasField("disk"):
        series.add("node_disk_bytes", machine.disk.used_bytes, *labels, "used")
        series.add("node_disk_bytes", machine.disk.total_bytes, *labels, "total")
    if machine.HasField("pressure"):
        for resource in ("cpu", "memory", "io"):
            series.add("node_pressure_ratio", getattr(machine.pressure, resource), *labels, resource)


def _add_task_usage(series: _Series, usage: usage_pb2.GetUsageResponse) -> None:
    """A slot has two tasks during a start-first update. A global service's slot is its node."""
    series.add("task_usage_omitted", usage.total_tasks - len(usage.tasks))
    for task in usage.tasks:
        if task.HasField("usage"):
            _add_resource_usage(
                series, "task", task.usage, task.stack, task.service_name, str(task.slot or task.node_id)
            )


def _add_resource_usage(series: _Series, subject: str, usage: usage_pb2.ResourceUsage, *labels: str) -> None:
    series.add(f"{subject}_cpu_cores", usage.cpu_cores, *labels)
    series.add(f"{subject}_memory_bytes", usage.memory_bytes, *labels)
    if usage.HasField("layer"):
        series.add(f"{subject}_layer_bytes", usage.layer.used_bytes, *labels, "used")
        series.add(f"{subject}_layer_bytes", usage.layer.limit_bytes, *labels, "limit")
    if usage.HasField("network"):
        name = f"{subject}_network_bytes_per_second"
        series.add(name, usage.network.received_bytes_per_second, *labels, "receive")
        series.add(name, usage.network.sent_bytes_per_second, *labels, "transmit")
