"""Every problem that pyswarm alerts on: its severity, how long it must last, its texts and its PromQL (pure).

manager/features/alerts detects these problems, and `pyswarm metrics --rules` prints them for Prometheus. Every
expression keeps the labels `job` and `instance`, so one Prometheus can watch several clusters. Commands name a node by
its id, because a hostname is whatever that node reports, and may be ambiguous.
"""

import re
import shlex
from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from pyswarm.common.printable import escape_line
from pyswarm.common.values.human import utc_time
from pyswarm.common.values.routes import EXPIRING_DAYS
from pyswarm.proto.model.alerts import CAUSE_SEPARATOR, Alert
from pyswarm.proto.model.health import FAILURE_WINDOW_SECONDS, FAILURES_MAX

# The thresholds of the expressions below and of the managers' predicates.
WINDOW_SECONDS: Final = FAILURE_WINDOW_SECONDS
RATE_WINDOW_SECONDS: Final = 5 * 60
LEADER_CHANGES_MAX: Final = 3
OOM_KILLS_MAX: Final = 1
SLOW_FSYNC_SECONDS: Final = 0.1
DISK_RATIO_MAX: Final = 0.9
OPEN_FILES_RATIO_MAX: Final = 0.8
RENEWAL_RATIO: Final = 0.15
EXPIRY_DAYS: Final = 7
EXPIRY_SECONDS: Final = EXPIRY_DAYS * 86400
ROLLBACK_SECONDS: Final = 12 * 3600
ROUTE_ERROR_RATIO_MAX: Final = 0.05
ROUTE_ERRORS_MIN: Final = 5

TEXT_LENGTH_MAX: Final = 1000
"""The limit for a name or a cause in a summary. Alerts are stored and sent to chats."""

_URL_CREDENTIALS: Final = re.compile(r"://[^/\s]{1,1000}@")


class AlertRule(NamedTuple):
    """`summary` and `command` are format strings.

    Their fields are the labels of the expression, and its value as `{value}`, `{duration}`, `{percentage}` or, for the
    seconds that a certificate has left, `{expiry}`.
    """

    name: str
    severity: Literal["warning", "critical"]
    expression: str
    """PromQL, or "" if only the managers detect the problem."""
    duration: str
    """How long the expression must hold; "" fires at once."""
    summary: str
    command: str
    """The command that the operator should run next."""
    hold_seconds: int | None
    """How long the problem must last before the managers notify people, or None if only Prometheus detects it.

    Often shorter than `duration`, because the managers know when most problems began and what causes them.
    """
    resolution: str = ""
    """What the managers send at the end, with the subject as `{name}`. It must also hold if that was removed."""


class Subject(NamedTuple):
    """What an alert is about; see `Alert`."""

    kind: str
    id: str
    name: str
    stack: str = ""


CLUSTER: Final = Subject("cluster", "cluster", "cluster")

_NO_LEADER: Final = "max without (node, node_id) (pyswarm_manager_has_leader) == 0"
_WHY_NODE: Final = "pyswarm why {node_id}"
_WHY_SERVICE: Final = "pyswarm why {service}"
_DAEMON_STATS: Final = "pyswarm node stats --daemons {node_id}"
_HISTORY: Final = "pyswarm volume history {volume} --node {node_id}"
_CLUSTER_VOLUMES: Final = "pyswarm volume ls --cluster"
_ROUTE_EXPIRY: Final = "pyswarm_route_certificate_expiry_timestamp_seconds"
_ROUTE_REQUESTS: Final = "sum without (proxy_task) (increase(pyswarm_route_requests_total[5m]))"
_ROUTE_ERRORS: Final = 'sum without (proxy_task, class) (increase(pyswarm_route_errors_total{class="5xx"}[5m]))'

_RULES: Final = (
    AlertRule(
        "PyswarmExporterDown",
        "critical",
        # The user chooses the job name, so exporters are identified as the targets that have reported pyswarm_up.
        "(up == 0 and on (job, instance) present_over_time(pyswarm_up[1d])) or on () absent(pyswarm_up)",
        "5m",
        "Prometheus cannot scrape the pyswarm exporter, so no other alert can fire.",
        "systemctl status pyswarm-metrics",
        hold_seconds=None,
    ),
    AlertRule(
        "PyswarmMetricsIncomplete",
        "critical",
        f"pyswarm_up == 0 unless on (job, instance) ({_NO_LEADER})",
        "2m",
        "The exporter cannot read all metrics: its manager is down, its user was refused, or the quorum is lost.",
        "pyswarm metrics",
        hold_seconds=None,
    ),
    AlertRule(
        "PyswarmNoLeader",
        "critical",
        _NO_LEADER,
        "1m",
        "The managers have no leader. Tasks keep running, but nothing is deployed or rescheduled.",
        "pyswarm raft status",
        hold_seconds=60,
        resolution="The managers have a leader again.",
    ),
    AlertRule(
        "PyswarmManagerDown",
        "warning",
        "pyswarm_manager_up == 0",
        "5m",
        "Manager {node} does not respond.",
        "pyswarm raft status",
        hold_seconds=120,
        resolution="Manager {name} is no longer unreachable.",
    ),
    AlertRule(
        "PyswarmLeaderChangesOften",
        "warning",
        # increase() extrapolates, so three changes yield slightly more than 3.
        f"max without (node, node_id) (increase(pyswarm_manager_leader_changes_total[15m])) > {LEADER_CHANGES_MAX}.5",
        "",
        "The leader has changed more than 3 times in 15 minutes.",
        "pyswarm raft status",
        hold_seconds=0,
        resolution="The leader no longer changes often.",
    ),
    AlertRule(
        "PyswarmSlowFsync",
        "warning",
        f"histogram_quantile(0.99, rate(pyswarm_manager_fsync_seconds_bucket[5m])) > {SLOW_FSYNC_SECONDS}",
        "10m",
        "Journal writes on manager {node} take {duration} (p99): its disk is slow, or it is short of CPU.",
        "pyswarm node stats",
        hold_seconds=600,
        resolution="Journal writes on manager {name} are no longer slow.",
    ),
    AlertRule(
        "PyswarmFeatureFailing",
        "critical",
        "pyswarm_manager_feature_failures > 0",
        "2m",
        "The feature {feature} keeps failing on manager {node}.",
        "pyswarm doctor",
        hold_seconds=120,  # a failure that does not recur is forgotten sooner
        resolution="The managers no longer fail to handle {name}.",
    ),
    AlertRule(
        "PyswarmNodeDown",
        "warning",
        "pyswarm_node_ready == 0",
        "5m",
        "Node {node} is not ready.",
        _WHY_NODE,
        hold_seconds=60,
        resolution="Node {name} is no longer down.",
    ),
    AlertRule(
        "PyswarmNodeImpaired",
        "warning",
        "",
        "",
        "Node {node} is impaired.",
        _WHY_NODE,
        hold_seconds=120,
        resolution="An impairment of node {name} has ended.",
    ),
    AlertRule(
        "PyswarmDiskAlmostFull",
        "warning",
        'pyswarm_node_disk_bytes{kind="used"} / ignoring (kind) pyswarm_node_disk_bytes{kind="total"} '
        f"> {DISK_RATIO_MAX}",
        "5m",
        "The disk of node {node} is {percentage} full.",
        "pyswarm system df",
        hold_seconds=300,
        resolution="The disk of node {name} is no longer almost full.",
    ),
    AlertRule(
        "PyswarmDaemonMemoryHigh",
        "warning",
        "pyswarm_daemon_memory_bytes > ignoring (daemon) group_left pyswarm_daemon_memory_threshold_bytes",
        "15m",
        "{daemon} on node {node} uses more memory than the node reserves for its system.",
        _DAEMON_STATS,
        hold_seconds=900,  # a large pull or snapshot is over sooner
        resolution="A daemon on node {name} no longer uses too much memory.",
    ),
    AlertRule(
        "PyswarmDaemonOpenFilesHigh",
        "warning",
        f"pyswarm_daemon_open_files / pyswarm_daemon_open_files_limit > {OPEN_FILES_RATIO_MAX}",
        "5m",
        "{daemon} on node {node} is running out of file descriptors.",
        _DAEMON_STATS,
        hold_seconds=300,
        resolution="A daemon on node {name} is no longer short of file descriptors.",
    ),
    AlertRule(
        "PyswarmReplicasMissing",
        "warning",
        "pyswarm_service_replicas_missing > 0",
        "10m",
        "Service {service} lacks {value} of its replicas.",
        _WHY_SERVICE,
        hold_seconds=300,
        resolution="Service {name} no longer lacks replicas.",
    ),
    AlertRule(
        "PyswarmPortNotServed",
        "warning",
        "pyswarm_service_tasks_not_serving > 0",
        "5m",
        "Service {service} has tasks that run but do not serve a routed or published port.",
        _WHY_SERVICE,
        hold_seconds=300,
        resolution="Service {name} no longer has an unserved port.",
    ),
    AlertRule(
        "PyswarmTasksFailing",
        "warning",
        f"increase(pyswarm_service_task_failures_total[15m]) > {FAILURES_MAX}.5",
        "",
        "More than 3 tasks of service {service} have failed in 15 minutes.",
        _WHY_SERVICE,
        hold_seconds=0,
        resolution="The tasks of service {name} have stopped failing.",
    ),
    AlertRule(
        "PyswarmOutOfMemory",
        "warning",
        f"increase(pyswarm_service_oom_kills_total[15m]) > {OOM_KILLS_MAX}.5",
        "",
        "Processes of service {service} were killed for lack of memory more than once in 15 minutes.",
        "pyswarm service stats {service}",
        hold_seconds=60,  # a crash loop, if it is one, is detected meanwhile
        resolution="Service {name} no longer runs out of memory.",
    ),
    AlertRule(
        "PyswarmWritableLayerFull",
        "warning",
        "pyswarm_service_layer_full == 1",
        "1m",
        "A task of service {service} has filled its writable layer up to its limit.",
        _WHY_SERVICE,
        hold_seconds=60,
        resolution="Service {name} no longer has a full writable layer.",
    ),
    AlertRule(
        "PyswarmUpdatePaused",
        "warning",
        "pyswarm_service_update_paused == 1",
        "10m",
        "The update of service {service} is paused.",
        _WHY_SERVICE,
        hold_seconds=600,
        resolution="The update of service {name} is no longer paused.",
    ),
    AlertRule(
        "PyswarmUpdateRolledBack",
        "warning",
        f"time() - pyswarm_service_rollback_timestamp_seconds < {ROLLBACK_SECONDS}",
        "",
        "The update of service {service} failed and was rolled back.",
        _WHY_SERVICE,
        hold_seconds=0,
        resolution="The rollback of service {name} is no longer reported. "
        "Unless it was updated since, it runs its previous version.",
    ),
    AlertRule(
        "PyswarmCronRunFailed",
        "warning",
        "pyswarm_service_cron_run_failed == 1",
        "",
        "The last run of the scheduled job {service} has failed or was missed.",
        _WHY_SERVICE,
        hold_seconds=0,
        resolution="The scheduled job {name} is no longer failing.",
    ),
    AlertRule(
        "PyswarmCronRunOverdue",
        "warning",
        "time() - pyswarm_service_cron_run_overdue_timestamp_seconds > 0",
        "",
        "A run of the scheduled job {service} takes much longer than expected, and may hang.",
        _WHY_SERVICE,
        hold_seconds=0,
        resolution="The scheduled job {name} no longer has an overdue run.",
    ),
    AlertRule(
        "PyswarmContainerRestarting",
        "warning",
        "pyswarm_container_restarting == 1",
        "2m",
        "Container {container} on node {node} keeps restarting.",
        "pyswarm container logs {container}",
        hold_seconds=60,
        resolution="Container {name} has stopped restarting.",
    ),
    AlertRule(
        "PyswarmAutoscalerAtMaximum",
        "warning",
        "pyswarm_service_autoscale_at_max == 1",
        "30m",
        "Service {service} has the most replicas that its autoscaling allows.",
        _WHY_SERVICE,
        hold_seconds=1800,
        resolution="Service {name} is no longer at its autoscaling maximum.",
    ),
    AlertRule(
        "PyswarmNodeCertificateExpiring",
        "warning",
        # Nodes renew when 50% to 20% of the validity is left, which is under 7 days for short-lived certificates.
        "pyswarm_node_certificate_expiry_timestamp_seconds - time() "
        "< on (job, instance) group_left () "
        f"clamp_max({RENEWAL_RATIO} * pyswarm_certificate_lifetime_seconds, {EXPIRY_DAYS} * 86400)",
        "5m",
        "The certificate of node {node} {expiry}. The node has not renewed it.",
        _WHY_NODE,
        hold_seconds=300,
        resolution="The certificate of node {name} no longer needs renewal.",
    ),
    AlertRule(
        "PyswarmRootCAExpiring",
        "critical",
        f"pyswarm_root_ca_expiry_timestamp_seconds - time() < {EXPIRY_DAYS} * 86400",
        "",
        "The root CA {expiry}. A cluster whose CA has expired must be created again.",
        "pyswarm ca --rotate",
        hold_seconds=0,
        resolution="The root CA is no longer about to expire.",
    ),
    AlertRule(
        "PyswarmExternalCADown",
        "warning",
        "pyswarm_external_ca_up == 0",
        "5m",
        "The external CA {url} does not work. Nodes need one to join and to renew their certificates.",
        "pyswarm info",
        hold_seconds=300,
        resolution="The external CA {name} no longer fails.",
    ),
    AlertRule(
        "PyswarmVolumeBackupFailed",
        "warning",
        "pyswarm_volume_backup_failed == 1",
        "15m",
        "The backup of volume {volume} on {node}, or the check of its repository, has failed.",
        _HISTORY,
        hold_seconds=30,
        resolution="The backup of volume {name} no longer fails.",
    ),
    AlertRule(
        "PyswarmVolumeBackupOverdue",
        "warning",
        "pyswarm_volume_backup_overdue == 1",
        "5m",
        "The backup of volume {volume} on {node} is overdue.",
        _HISTORY,
        hold_seconds=300,
        resolution="The backup of volume {name} is no longer overdue.",
    ),
    AlertRule(
        "PyswarmVolumeDataLost",
        "critical",
        "",
        "",
        "The data of volume {volume} on {node} cannot be used.",
        "pyswarm volume ls --nodes",
        hold_seconds=60,
        resolution="Volume {name} is no longer reported as unusable. Check that it has the data that you expect.",
    ),
    AlertRule(
        "PyswarmVolumeUnavailable",
        "critical",
        "pyswarm_volume_available == 0",
        "2m",
        "Cluster volume {volume} on {node} cannot be used, and has not failed over.",
        _CLUSTER_VOLUMES,
        hold_seconds=60,
        resolution="Cluster volume {name} is no longer unavailable.",
    ),
    AlertRule(
        "PyswarmVolumeStandbyOverdue",
        "warning",
        "pyswarm_volume_standby_overdue == 1",
        "5m",
        "The standby of volume {volume} is missing or late, so a failover would lose more than planned.",
        _CLUSTER_VOLUMES,
        hold_seconds=300,
        resolution="The standby of volume {name} is no longer missing or late.",
    ),
    AlertRule(
        "PyswarmVolumeStandbyBlocked",
        "warning",
        "",
        "",
        "Volume {volume} has a standby, but its service may not start there after a failover.",
        "pyswarm why --without {node_id}",
        hold_seconds=300,
        resolution="The standby of volume {name} is no longer blocked.",
    ),
    AlertRule(
        "PyswarmVolumeAlmostFull",
        "warning",
        "pyswarm_volume_used_bytes / pyswarm_volume_limit_bytes >= 0.8",
        "5m",
        "Volume {volume} uses {percentage} of its limit.",
        _CLUSTER_VOLUMES,
        hold_seconds=300,
        resolution="Volume {name} is no longer almost full.",
    ),
    AlertRule(
        "PyswarmVolumePoolAlmostFull",
        "warning",
        "pyswarm_volume_pool_low == 1",
        "1m",
        "The pool of volume {volume}, or of its standby, is low on space. Writes fail when it is full.",
        "pyswarm volume ls --pools",
        hold_seconds=60,
        resolution="The pool of volume {name} is no longer low on space.",
    ),
    AlertRule(
        "PyswarmVolumeSnapshotOverdue",
        "warning",
        "pyswarm_volume_snapshot_overdue == 1",
        "15m",
        "The scheduled snapshot of volume {volume} has failed or is late.",
        _CLUSTER_VOLUMES,
        hold_seconds=900,
        resolution="The scheduled snapshot of volume {name} is no longer overdue.",
    ),
    AlertRule(
        "PyswarmVolumePoolFailed",
        "warning",
        "pyswarm_volume_pool_failed == 1",
        "5m",
        "A node reports an error of the storage of volume {volume}.",
        _CLUSTER_VOLUMES,
        hold_seconds=300,
        resolution="The storage of volume {name} no longer has an error.",
    ),
    AlertRule(
        "PyswarmVolumeDiverged",
        "warning",
        "pyswarm_volume_diverged_copies > 0",
        "30m",
        "A saved copy of volume {volume} may have writes that the volume lacks.",
        _CLUSTER_VOLUMES,
        hold_seconds=1800,
        resolution="Volume {name} no longer has a saved copy with other writes.",
    ),
    AlertRule(
        "PyswarmClusterBackupFailed",
        "warning",
        "pyswarm_cluster_backup_failed == 1",
        "15m",
        "The backup of the cluster's state to {target} has failed.",
        "pyswarm volume target ls",
        hold_seconds=30,
        resolution="The backup of the cluster's state to {name} no longer fails.",
    ),
    AlertRule(
        "PyswarmBackupTargetPaused",
        "warning",
        "pyswarm_backup_target_paused == 1",
        "30m",
        "Backup target {target} is paused, as after a restore of the cluster. Nothing is backed up to it.",
        "pyswarm volume target ls",
        hold_seconds=1800,
        resolution="Backup target {name} is no longer paused.",
    ),
    AlertRule(
        "PyswarmProxyDown",
        "critical",
        "pyswarm_proxy_up == 0",
        "2m",
        "No proxy serves the routes.",
        "pyswarm route ls",
        hold_seconds=120,
        resolution="The proxy is no longer down.",
    ),
    AlertRule(
        "PyswarmProxyOutdated",
        "critical",
        "pyswarm_proxy_task_outdated == 1",
        "2m",
        "The proxy on node {node} has not loaded the current routes, and still serves older ones.",
        "pyswarm route ls",
        hold_seconds=120,
        resolution="The proxy on node {name} no longer serves outdated routes.",
    ),
    AlertRule(
        "PyswarmRouteDown",
        "critical",
        "pyswarm_route_up == 0",
        "2m",
        "{protocol}://{host}{path} is down.",
        _WHY_SERVICE,
        hold_seconds=60,
        resolution="The routes of service {name} are no longer down.",
    ),
    AlertRule(
        "PyswarmRouteErrors",
        "warning",
        # The second condition keeps a few errors on a quiet route from firing.
        f"{_ROUTE_ERRORS} / {_ROUTE_REQUESTS} > {ROUTE_ERROR_RATIO_MAX} and {_ROUTE_ERRORS} >= {ROUTE_ERRORS_MIN}",
        "5m",
        "More than 5% of the requests for {host}{path} get a status of 500 or above.",
        "pyswarm route logs {service} --since 15m",
        hold_seconds=300,
        resolution="The rate of errors for {name} is no longer high.",
    ),
    AlertRule(
        "PyswarmRouteCertificateFailed",
        "warning",
        "pyswarm_route_certificate_failed == 1",
        "30m",
        "The certificate of {host} cannot be obtained, renewed or used.",
        "pyswarm route ls",
        hold_seconds=1800,
        resolution="The certificate of {name} no longer has an error.",
    ),
    AlertRule(
        "PyswarmRouteCertificateExpiring",
        "critical",
        # Some CAs issue certificates for a day, so little time left is a problem only if nothing renews it.
        f"({_ROUTE_EXPIRY} - time() < {EXPIRING_DAYS} * 86400"
        f' unless pyswarm_route_certificate_failed{{source!="secret"}} == 0) or {_ROUTE_EXPIRY} - time() < 0',
        "5m",
        "The certificate of {host} {expiry}. It is not being renewed.",
        "pyswarm route ls",
        hold_seconds=300,
        resolution="The certificate of {name} no longer needs attention.",
    ),
    AlertRule(
        "PyswarmFilesKept",
        "warning",
        "",
        "",
        "Files were set aside on node {node}: {what}.",
        "pyswarm data ls",
        hold_seconds=30,  # a private copy that becomes a volume is kept for a moment
        resolution="No files of service {name} are set aside any more.",
    ),
    AlertRule(
        "PyswarmDataLeftBehind",
        "warning",
        "",
        "",
        "Service {service} has failed over without the data that it has in {copy}.",
        _WHY_SERVICE,
        hold_seconds=0,
        resolution="Service {name} has not left data behind recently.",
    ),
    AlertRule(
        "PyswarmDefaultsPending",
        "warning",
        "",
        "",
        "Service {service} still runs without a safer default of this version.",
        _WHY_SERVICE,
        hold_seconds=0,
        resolution="Service {name} no longer lacks any default of this version.",
    ),
    AlertRule(
        "PyswarmPathUnencrypted",
        "warning",
        "",
        "",
        "Containers' traffic between node {node} and other nodes is still not encrypted.",
        "pyswarm node ls",
        hold_seconds=60,  # a node that is being upgraded encrypts a moment later
        resolution="Node {name} no longer has an unencrypted path.",
    ),
    AlertRule(
        "PyswarmQuotaExceeded",
        "warning",
        "",
        "",
        "The stacks of user {user} hold {used}, more than their disk quota of {quota}, and cannot grow.",
        "pyswarm volume ls --nodes",
        hold_seconds=0,
        resolution="The stacks of user {name} no longer exceed their disk quota.",
    ),
    AlertRule(
        "PyswarmReleaseIncomplete",
        "warning",
        "",
        "",
        "Release {release} of stack {stack} has failed halfway, so its services run two versions.",
        "pyswarm stack history {stack}",
        hold_seconds=0,
        resolution="Stack {name} is no longer between two releases.",
    ),
    AlertRule(
        "PyswarmRebootStopped",
        "critical",
        "",
        "",
        "The rolling reboot stopped at node {node}.",
        "pyswarm node reboot --status",
        hold_seconds=0,
        resolution="The rolling reboot is no longer stopped by a failure.",
    ),
    AlertRule(
        "PyswarmRebootOverdue",
        "warning",
        "",
        "",
        "Node {node} has needed a reboot for more than 8 days.",
        "pyswarm node reboot --dry-run {node_id}",
        hold_seconds=8 * 86400,  # a weekly window has had its chance
        resolution="The reboot of node {name} is no longer overdue.",
    ),
    AlertRule(
        "PyswarmFloatingAddressFailed",
        "critical",
        "",
        "",
        "The floating address {address} may not reach the cluster.",
        "pyswarm info",
        hold_seconds=30,
        resolution="The floating address no longer has a problem.",
    ),
    AlertRule(
        "PyswarmDetectionIncomplete",
        "warning",
        "",
        "",
        "The leader cannot read {source}, so some alerts can neither begin nor end.",
        "pyswarm doctor",
        hold_seconds=600,
        resolution="The leader can read {name} again.",
    ),
)

RULES: Final[Mapping[str, AlertRule]] = {rule.name: rule for rule in _RULES}


def is_due(alert: Alert, *, now: float) -> bool:
    """Return whether a problem has lasted long enough to notify people. Until then it is pending."""
    rule = RULES.get(alert.rule)  # a newer manager may have stored the alert
    return rule is None or now - alert.since >= (rule.hold_seconds or 0)


def new_alert(rule_name: str, subject: Subject, *, cause: str = "", since: float = 0.0, **fields: str) -> Alert:
    """Fill in a rule's summary and command from `fields`, and append the cause to the summary."""
    rule, cause = RULES[rule_name], one_line(cause)
    summary = rule.summary.format_map({name: one_line(text) for name, text in fields.items()})
    return Alert(
        rule=rule.name,
        subject_kind=subject.kind,
        subject_id=subject.id,
        subject_name=one_line(subject.name),
        stack=subject.stack,
        severity=rule.severity,
        summary=summary + CAUSE_SEPARATOR + cause if cause else summary,
        command=rule.command.format_map({name: shlex.quote(escape_line(text)) for name, text in fields.items()}),
        since=since,
    )


def expiry_text(expires_at: float, *, now: float) -> str:
    """Return the `{expiry}` of a summary. It is a date, because a message may be read days later."""
    return f"{'expires' if now < expires_at else 'expired'} on {utc_time(expires_at, with_seconds=False)}"


def one_line(text: str) -> str:
    """Return text that may leave the cluster: bounded, printable, and without the credentials in URLs."""
    text = _URL_CREDENTIALS.sub("://", text)
    line = escape_line(" ".join(text.strip().replace(".\n", ". ").replace("\n", ". ").split()))
    return line if len(line) <= TEXT_LENGTH_MAX else f"{line[:TEXT_LENGTH_MAX]}..."
