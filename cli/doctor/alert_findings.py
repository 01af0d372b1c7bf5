"""Report the leader's alerts and failed deliveries (pure). They are at most warnings, because the node itself works."""

from collections.abc import Iterator, Mapping
from typing import Final

from pyswarm.cli.doctor.facts import Facts
from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.cli.view.cluster.alerts import delivery_problem, next_step
from pyswarm.common.validation.route_inheritance import inheritance_warnings
from pyswarm.proto.v1.alerts_pb2 import AlertStatus

_RULES_BY_CHECK: Final[Mapping[str, tuple[str, ...]]] = {
    "backups": (
        "VolumeBackupFailed",
        "VolumeBackupOverdue",
        "VolumeDataLost",
        "ClusterBackupFailed",
        "BackupTargetPaused",
    ),
    "routes": ("ProxyDown", "ProxyOutdated", "RouteDown", "RouteCertificateFailed", "RouteCertificateExpiring"),
    "floating": ("FloatingAddressFailed",),
    "services": ("PortNotServed",),
    "alerts": ("DetectionIncomplete",),
    "features": ("FeatureFailing",),
}
"""These alerts, and the others of volumes, are warnings in any state. Scripts that use `--strict` do not expect the
remaining ones, so those are notes."""
CHECKS: Final = {f"Pyswarm{rule}": check for check, rules in _RULES_BY_CHECK.items() for rule in rules}
_REPORTED_AS_CONDITIONS: Final = "PyswarmNodeImpaired"


def alert_findings(facts: Facts, *, now: float) -> Iterator[Finding]:
    if facts.alerts_error is not None:
        message = f"backups, volumes, routes and services were not checked: {facts.alerts_error.message}"
        yield Finding("alerts", "warning", message, facts.alerts_error.remedy or "Run `pyswarm alerts`.")
    if facts.alerts is None:
        return
    # The remedy for lost data comes first, also while its alert is pending.
    alerts = sorted(facts.alerts.alerts, key=lambda alert: alert.severity != "critical")
    findings = list(filter(None, map(_finding, alerts)))
    findings += (
        Finding("routes", "warning", each.message, each.remedy) for each in inheritance_warnings(facts.routes).values()
    )
    yield from findings
    failed_checks = {finding.check for finding in findings if finding.level == "warning"}
    if "alerts" not in failed_checks:
        yield from (finding for finding in _passed_findings(facts) if finding.check not in failed_checks)
    for failure in facts.alerts.failed_deliveries:
        yield Finding("notify", "warning", *delivery_problem(failure, now))
    yield from _unreported_findings(facts)


def _unreported_findings(facts: Facts) -> Iterator[Finding]:
    """These are notes, because a cluster may be watched by other means, such as Prometheus."""
    if facts.destinations is None:
        return
    heartbeats = [destination.is_heartbeat for destination in facts.destinations if not destination.is_paused]
    if all(heartbeats):
        yield Finding("notify", "note", "alerts are sent to nobody", "Add a destination: `pyswarm notify add NAME`.")
    if not any(heartbeats):
        event = "the only manager dies" if facts.manager_count == 1 else "all managers lose power or their uplink"
        remedy = "Add the ping URL of a monitor outside the cluster: `pyswarm notify add --heartbeat NAME`."
        yield Finding("notify", "note", f"there is no heartbeat, so nobody is told if {event}", remedy)


def _finding(alert: AlertStatus) -> Finding | None:
    if check := CHECKS.get(alert.rule, "volumes" if alert.subject_kind == "volume" else ""):
        return Finding(check, "warning", alert.summary, next_step(alert))
    if alert.state == "firing" and alert.rule != _REPORTED_AS_CONDITIONS:
        return Finding("alerts", "note", alert.summary, next_step(alert))
    return None


def _passed_findings(facts: Facts) -> Iterator[Finding]:
    """Yield what each check reports if it has no alert. A feature that is not used has no finding."""
    reports = facts.backups.volumes
    if facts.backups.targets:
        scheduled = sum(bool(report.volume.policy.target) for report in reports)
        yield Finding("backups", "ok", f"no backup is overdue or has failed; volumes with a schedule: {scheduled}")
    if volumes := [info for report in reports if (info := report.cluster_info)]:
        standbys = sum(info.standby_age_seconds is not None or bool(info.status.sync_state) for info in volumes)
        yield Finding("volumes", "ok", f"cluster volumes: {len(volumes)}, with a standby: {standbys}")
    if facts.routes:
        yield Finding("routes", "ok", f"the proxy runs and no certificate has a problem; routes: {len(facts.routes)}")
