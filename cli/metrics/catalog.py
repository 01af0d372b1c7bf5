"""Every metric's name, type, labels and help text (pure). docs/reference/metrics.md is generated from this table."""

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

PREFIX: Final = "pyswarm_"


class Definition(NamedTuple):
    type: Literal["gauge", "counter", "histogram"]
    labels: tuple[str, ...]
    help: str


def _gauge(help: str, *labels: str) -> Definition:
    return Definition("gauge", labels, help)


def _counter(help: str, *labels: str) -> Definition:
    return Definition("counter", labels, help)


def _histogram(help: str, *labels: str) -> Definition:
    return Definition("histogram", labels, help)


_NODE: Final = ("node", "node_id")
"""The labels of a node. The id is needed because a machine that rejoins leaves an old node with the same hostname."""

_SERVICE: Final = ("stack", "service")
_TASK: Final = (*_SERVICE, "slot")
_VOLUME: Final = ("volume", *_NODE)
_ROUTE: Final = ("host", "path", "path_type", "protocol", "service")
_TRAFFIC: Final = (*_ROUTE, "proxy_task")
"""Each task of the proxy has its own counters. Their sum would decrease when a task is replaced or does not answer."""

METRICS: Final[Mapping[str, Definition]] = {
    "up": _gauge("1 if the exporter could read all figures from the managers"),
    "nodes": _gauge("Nodes: ready, down, disconnected or unknown", "state"),
    "tasks": _gauge("Tasks, including the history; stopping means asked to stop and still running", "state"),
    "root_ca_expiry_timestamp_seconds": _gauge("When the root CA's certificate expires"),
    "certificate_lifetime_seconds": _gauge("The configured validity of node certificates"),
    "external_ca_up": _gauge("1 if the external CA responds to the leader", "url"),
    "manager_up": _gauge("1 if the manager responds", *_NODE),
    "manager_is_leader": _gauge("1 if the manager is the leader and has a quorum", *_NODE),
    "manager_has_leader": _gauge("1 if the manager is in contact with a leader, or leads with a quorum", *_NODE),
    "manager_leader_changes_total": _counter("Elections of a new leader that the manager has seen", *_NODE),
    "manager_raft_lag_entries": _gauge("Entries of the leader's log that the manager has not stored", *_NODE),
    "manager_memory_bytes": _gauge("Resident memory of the manager's process", *_NODE),
    "manager_relay_bytes_total": _counter("Bytes relayed for exec, attach, cp and port-forward", *_NODE),
    "manager_requests_total": _counter("Finished gRPC calls by status, without cancelled ones", *_NODE, "code"),
    "manager_feature_failures": _gauge("Loops and objects of a feature that fail now, if any", *_NODE, "feature"),
    "manager_commit_seconds": _histogram("Time from appending a Raft entry to applying it, while leading", *_NODE),
    "manager_fsync_seconds": _histogram("Time until the manager sees that a journal write is durable", *_NODE),
    "manager_loop_lag_seconds": _histogram("How late the event loop runs Raft's heartbeat timer", *_NODE),
    "node_ready": _gauge("1 if the node is ready", *_NODE),
    "node_cpu_cores": _gauge("CPU: used by the machine, reserved by tasks, and total", *_NODE, "kind"),
    "node_memory_bytes": _gauge("Memory: used by the machine, reserved by tasks, and total", *_NODE, "kind"),
    "node_disk_bytes": _gauge("The file system with images and containers: used and total", *_NODE, "kind"),
    "node_pressure_ratio": _gauge("Share of time in which a process waited for cpu, memory or io", *_NODE, "resource"),
    "node_certificate_expiry_timestamp_seconds": _gauge("When the certificate of the node's agent expires", *_NODE),
    "daemon_memory_bytes": _gauge("Anonymous memory of one of pyswarm's daemons, with swap", *_NODE, "daemon"),
    "daemon_memory_threshold_bytes": _gauge("Memory above which a daemon of the node raises an alert", *_NODE),
    "daemon_open_files": _gauge("The daemon's open file descriptors", *_NODE, "daemon"),
    "daemon_open_files_limit": _gauge("How many file descriptors the daemon may open", *_NODE, "daemon"),
    "container_restarting": _gauge("1 for a standalone container that keeps restarting", *_NODE, "container"),
    "service_replicas_desired": _gauge("Tasks that should run", *_SERVICE),
    "service_replicas_running": _gauge("Running tasks whose desired state is running", *_SERVICE),
    "service_replicas_missing": _gauge("Replicas that are not ready or are in a crash loop", *_SERVICE),
    "service_state": _gauge("1 for the service's state and its reason", *_SERVICE, "state", "reason"),
    "service_tasks_pending": _gauge("Tasks that wait for a node", *_SERVICE),
    "service_tasks_not_serving": _gauge("Running tasks that do not serve a routed or published port", *_SERVICE),
    "service_task_failures_total": _counter("Tasks that failed or were rejected", *_SERVICE),
    "service_oom_kills_total": _counter("Processes killed for lack of memory", *_SERVICE),
    "service_update_paused": _gauge("1 if an update or a rollback is paused", *_SERVICE),
    "service_rollback_timestamp_seconds": _gauge("When the last update was rolled back automatically", *_SERVICE),
    "service_cron_run_failed": _gauge("1 if the last run of a scheduled job failed or was missed", *_SERVICE),
    "service_cron_run_overdue_timestamp_seconds": _gauge("From when the active run counts as hung", *_SERVICE),
    "service_tasks_sampled": _gauge("Running tasks with a recent sample, which the usage figures cover", *_SERVICE),
    "service_cpu_cores": _gauge("CPU used by the service's tasks", *_SERVICE),
    "service_memory_bytes": _gauge("Memory used by the service's tasks", *_SERVICE),
    "service_layer_bytes": _gauge("The fullest writable layer with a limit: used and limit", *_SERVICE, "kind"),
    "service_layer_full": _gauge("1 if a task's writable layer is full, or a task has failed so in 15m", *_SERVICE),
    "service_network_bytes_per_second": _gauge("Traffic of the tasks: receive and transmit", *_SERVICE, "direction"),
    "service_autoscale_at_max": _gauge("1 if an autoscaled service has its maximum of replicas", *_SERVICE),
    "service_job_last_success_timestamp_seconds": _gauge("When a run of the job last completed", *_SERVICE),
    "volume_backup_failed": _gauge("1 if the last scheduled backup or repository check failed", *_VOLUME),
    "volume_backup_overdue": _gauge("1 if a scheduled backup is late", *_VOLUME),
    "volume_backup_paused": _gauge("1 if the volume's backup target is paused", *_VOLUME),
    "volume_backup_last_success_timestamp_seconds": _gauge("When the volume was last backed up", *_VOLUME),
    "volume_backup_size_bytes": _gauge("Size of the files in the latest backup", *_VOLUME),
    "volume_backup_pause_seconds": _gauge("How long the tasks were frozen for the latest backup", *_VOLUME),
    "volume_retained_copies": _gauge("Copies that moves and restores have kept, on any node", *_VOLUME),
    "volume_retained_bytes": _gauge("Known size of the copies that moves and restores have kept", *_VOLUME),
    "volume_available": _gauge("0 if a cluster volume is unavailable, lost or in conflict", *_VOLUME),
    "volume_used_bytes": _gauge("Space that a cluster volume uses, as its limit counts it", *_VOLUME),
    "volume_limit_bytes": _gauge("The cluster volume's limit, if it has one", *_VOLUME),
    "volume_snapshot_bytes": _gauge("Space that only the cluster volume's snapshots use", *_VOLUME),
    "volume_standby_age_seconds": _gauge("Age of the standby's last complete snapshot", *_VOLUME),
    "volume_standby_overdue": _gauge("1 if a configured standby is missing or late", *_VOLUME),
    "volume_diverged_copies": _gauge("Saved copies with writes that the cluster volume may lack", *_VOLUME),
    "volume_pool_failed": _gauge("1 if a node reports an error of the cluster volume's storage", *_VOLUME),
    "volume_pool_low": _gauge("1 if the pool of the volume, or of its standby, is low on space", *_VOLUME),
    "volume_pool_used_bytes": _gauge("Space that all volumes use in the pool of the volume's node", *_VOLUME),
    "volume_pool_capacity_bytes": _gauge("Size to which that pool can grow", *_VOLUME),
    "volume_snapshot_overdue": _gauge("1 if a scheduled snapshot has failed or is late", *_VOLUME),
    "backup_target_paused": _gauge("1 if nothing is written to the target", "target"),
    "cluster_backup_failed": _gauge("1 if the last backup of the cluster's state failed", "target"),
    "cluster_backup_last_success_timestamp_seconds": _gauge("When the cluster's state was last backed up", "target"),
    "proxy_up": _gauge("1 if a proxy serves the routes; absent without routes"),
    "proxy_task_up": _gauge("1 if the proxy's task reported its counters", "node", "proxy_task"),
    "proxy_task_outdated": _gauge("1 if the proxy's task has failed to load the current routes", "node", "proxy_task"),
    "route_info": _gauge("1 for each route", *_ROUTE),
    "route_up": _gauge("1 if a task serves the route, or it is a redirect", *_ROUTE),
    "route_requests_total": _counter("Requests that got a response", *_TRAFFIC),
    "route_errors_total": _counter("Responses with the status 4xx or 5xx", *_TRAFFIC, "class"),
    "route_response_seconds": _histogram("Time from a request's headers to those of its response", *_TRAFFIC),
    "route_certificate_failed": _gauge("1 if the certificate cannot be obtained, renewed or used", "host", "source"),
    "route_certificate_expiry_timestamp_seconds": _gauge("When the host's certificate expires", "host", "source"),
    "task_cpu_cores": _gauge("CPU used by the slot's tasks", *_TASK),
    "task_memory_bytes": _gauge("Memory used by the slot's tasks", *_TASK),
    "task_layer_bytes": _gauge("The writable layer of the slot's tasks: used and limit", *_TASK, "kind"),
    "task_network_bytes_per_second": _gauge("Traffic of the slot's tasks: receive and transmit", *_TASK, "direction"),
    "task_usage_omitted": _gauge("Running tasks that were left out because there are more than 10,000"),
}
"""Keyed by metric name, without `PREFIX`."""
