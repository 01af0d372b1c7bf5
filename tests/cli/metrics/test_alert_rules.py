"""The alert rules, evaluated by promtool: each fires for its fault, and none for a healthy cluster."""

import json
import re
import subprocess
from pathlib import Path

import click
import pytest

from pyswarm.cli.main import cli
from pyswarm.cli.metrics.catalog import METRICS
from pyswarm.cli.metrics.rules import ALERTS, rules_yaml

MINUTES, DAY = 40, 86_400
NODE, SERVICE = 'node="m1", node_id="id1"', 'stack="shop", service="shop_web"'

HEALTHY = {
    "up{}": "1+0",
    "pyswarm_up{}": "1+0",
    f"pyswarm_manager_up{{{NODE}}}": "1+0",
    f"pyswarm_manager_has_leader{{{NODE}}}": "1+0",
    f"pyswarm_manager_leader_changes_total{{{NODE}}}": "0x30 3+0",
    f'pyswarm_manager_fsync_seconds_bucket{{{NODE}, le="0.1"}}': "0+995",
    f'pyswarm_manager_fsync_seconds_bucket{{{NODE}, le="0.25"}}': "0+1000",
    f'pyswarm_manager_fsync_seconds_bucket{{{NODE}, le="+Inf"}}': "0+1000",
    f"pyswarm_manager_feature_failures{{{NODE}}}": "0x20 1 1 0+0",
    f"pyswarm_node_ready{{{NODE}}}": "1+0",
    f'pyswarm_node_disk_bytes{{{NODE}, kind="used"}}': "89+0",
    f'pyswarm_node_disk_bytes{{{NODE}, kind="total"}}': "100+0",
    f'pyswarm_daemon_memory_bytes{{{NODE}, daemon="pyswarmd"}}': "100x20 300x8 100+0",
    f"pyswarm_daemon_memory_threshold_bytes{{{NODE}}}": "200+0",
    f'pyswarm_daemon_open_files{{{NODE}, daemon="pyswarmd"}}': "80+0",
    f'pyswarm_daemon_open_files_limit{{{NODE}, daemon="pyswarmd"}}': "100+0",
    f"pyswarm_service_replicas_missing{{{SERVICE}}}": "0x35 1+0",
    # A new leader starts from zero.
    f"pyswarm_service_task_failures_total{{{SERVICE}}}": "50x30 0 3+0",
    f"pyswarm_service_oom_kills_total{{{SERVICE}}}": "0x30 1+0",
    f"pyswarm_service_tasks_not_serving{{{SERVICE}}}": "0x20 1 1 0+0",
    f"pyswarm_service_layer_full{{{SERVICE}}}": "0x20 1 0+0",
    f"pyswarm_service_update_paused{{{SERVICE}}}": "0+0",
    f"pyswarm_service_rollback_timestamp_seconds{{{SERVICE}}}": f"-{DAY // 2}+0",
    f"pyswarm_service_cron_run_failed{{{SERVICE}}}": "1x20 0+0",
    f"pyswarm_service_cron_run_overdue_timestamp_seconds{{{SERVICE}}}": "3600+0",
    f'pyswarm_container_restarting{{{NODE}, container="db"}}': "1x20 0+0",
    f"pyswarm_service_autoscale_at_max{{{SERVICE}}}": "0x20 1+0",
    # Less than 7 days are left, but renewal is not due yet.
    "pyswarm_certificate_lifetime_seconds{}": f"{DAY}+0",
    f"pyswarm_node_certificate_expiry_timestamp_seconds{{{NODE}}}": f"{DAY // 2}+0",
    "pyswarm_root_ca_expiry_timestamp_seconds{}": f"{8 * DAY}+0",
    'pyswarm_external_ca_up{url="https://ca.test"}': "1+0",
    f'pyswarm_volume_backup_failed{{{NODE}, volume="v"}}': "0x30 1+0",
    f'pyswarm_volume_backup_overdue{{{NODE}, volume="v"}}': "0+0",
    f'pyswarm_volume_available{{{NODE}, volume="v"}}': "1+0",
    f'pyswarm_volume_standby_overdue{{{NODE}, volume="v"}}': "0+0",
    f'pyswarm_volume_used_bytes{{{NODE}, volume="v"}}': "79+0",
    f'pyswarm_volume_limit_bytes{{{NODE}, volume="v"}}': "100+0",
    f'pyswarm_volume_pool_low{{{NODE}, volume="v"}}': "0+0",
    f'pyswarm_volume_snapshot_overdue{{{NODE}, volume="v"}}': "0+0",
    f'pyswarm_volume_pool_failed{{{NODE}, volume="v"}}': "0+0",
    f'pyswarm_volume_diverged_copies{{{NODE}, volume="v"}}': "0+0",
    'pyswarm_cluster_backup_failed{target="t"}': "0+0",
    'pyswarm_backup_target_paused{target="t"}': "0+0",
    "pyswarm_proxy_up{}": "1+0",
    'pyswarm_proxy_task_outdated{proxy_task="b"}': "0+0",
    "pyswarm_route_up{}": "1x38 0+0",
    # A task is replaced, and 4% of the requests fail.
    'pyswarm_route_requests_total{proxy_task="a"}': "0+100x30 stale _",
    'pyswarm_route_errors_total{proxy_task="a", class="5xx"}': "0+4x30 stale _",
    'pyswarm_route_requests_total{proxy_task="b"}': "_x30 0+100",
    'pyswarm_route_errors_total{proxy_task="b", class="5xx"}': "_x30 0+4",
    'pyswarm_route_errors_total{proxy_task="b", class="4xx"}': "_x30 0+50",
    'pyswarm_route_certificate_failed{source="secret"}': "0+0",
    'pyswarm_route_certificate_expiry_timestamp_seconds{source="secret"}': f"{15 * DAY}+0",
    # A short-lived certificate that is renewed in time.
    'pyswarm_route_certificate_failed{source="acme"}': "0+0",
    'pyswarm_route_certificate_expiry_timestamp_seconds{source="acme"}': f"{DAY}+0",
}
"""One value a minute. The last term of each is repeated until the end."""

FAULTS = {
    "PyswarmExporterDown": {"up{": "1x9 0+0", "pyswarm_up": "1x9 stale _"},
    "PyswarmMetricsIncomplete": {"pyswarm_up": "0+0"},
    "PyswarmNoLeader": {"pyswarm_manager_has_leader": "0+0", "pyswarm_up": "0+0"},
    "PyswarmManagerDown": {"pyswarm_manager_up": "0+0"},
    "PyswarmLeaderChangesOften": {"pyswarm_manager_leader_changes": "0x30 4+0"},
    "PyswarmSlowFsync": {f'pyswarm_manager_fsync_seconds_bucket{{{NODE}, le="0.1"': "0+900"},
    "PyswarmFeatureFailing": {"pyswarm_manager_feature_failures": "1+0"},
    "PyswarmNodeDown": {"pyswarm_node_ready": "0+0"},
    "PyswarmDiskAlmostFull": {f'pyswarm_node_disk_bytes{{{NODE}, kind="used"': "91+0"},
    "PyswarmDaemonMemoryHigh": {"pyswarm_daemon_memory_bytes": "201+0"},
    "PyswarmDaemonOpenFilesHigh": {"pyswarm_daemon_open_files{": "81+0"},
    "PyswarmReplicasMissing": {"pyswarm_service_replicas_missing": "1+0"},
    "PyswarmPortNotServed": {"pyswarm_service_tasks_not_serving": "1+0"},
    "PyswarmTasksFailing": {"pyswarm_service_task_failures": "0x30 4+0"},
    "PyswarmOutOfMemory": {"pyswarm_service_oom_kills": "0x30 2+0"},
    "PyswarmWritableLayerFull": {"pyswarm_service_layer_full": "1+0"},
    "PyswarmUpdatePaused": {"pyswarm_service_update_paused": "1+0"},
    "PyswarmUpdateRolledBack": {"pyswarm_service_rollback_timestamp": "60+0"},
    "PyswarmCronRunFailed": {"pyswarm_service_cron_run_failed": "1+0"},
    "PyswarmCronRunOverdue": {"pyswarm_service_cron_run_overdue": "600+0"},
    "PyswarmContainerRestarting": {"pyswarm_container_restarting": "1+0"},
    "PyswarmAutoscalerAtMaximum": {"pyswarm_service_autoscale_at_max": "1+0"},
    "PyswarmNodeCertificateExpiring": {"pyswarm_certificate_lifetime": f"{90 * DAY}+0"},
    "PyswarmRootCAExpiring": {"pyswarm_root_ca_expiry": f"{6 * DAY}+0"},
    "PyswarmExternalCADown": {"pyswarm_external_ca_up": "0+0"},
    "PyswarmVolumeBackupFailed": {"pyswarm_volume_backup_failed": "1+0"},
    "PyswarmVolumeBackupOverdue": {"pyswarm_volume_backup_overdue": "1+0"},
    "PyswarmVolumeUnavailable": {"pyswarm_volume_available": "0+0"},
    "PyswarmVolumeStandbyOverdue": {"pyswarm_volume_standby_overdue": "1+0"},
    "PyswarmVolumeAlmostFull": {"pyswarm_volume_used_bytes": "80+0"},
    "PyswarmVolumePoolAlmostFull": {"pyswarm_volume_pool_low": "1+0"},
    "PyswarmVolumeSnapshotOverdue": {"pyswarm_volume_snapshot_overdue": "1+0"},
    "PyswarmVolumePoolFailed": {"pyswarm_volume_pool_failed": "1+0"},
    "PyswarmVolumeDiverged": {"pyswarm_volume_diverged_copies": "1+0"},
    "PyswarmClusterBackupFailed": {"pyswarm_cluster_backup_failed": "1+0"},
    "PyswarmBackupTargetPaused": {"pyswarm_backup_target_paused": "1+0"},
    "PyswarmProxyDown": {"pyswarm_proxy_up": "0+0"},
    "PyswarmProxyOutdated": {"pyswarm_proxy_task_outdated": "1+0"},
    "PyswarmRouteDown": {"pyswarm_route_up": "1x36 0+0"},
    "PyswarmRouteErrors": {'pyswarm_route_errors_total{proxy_task="b", class="5xx"': "_x30 0+10"},
    "PyswarmRouteCertificateFailed": {'pyswarm_route_certificate_failed{source="secret"': "1+0"},
    "PyswarmRouteCertificateExpiring": {"pyswarm_route_certificate_expiry": f"{13 * DAY}+0"},
}
"""For each alert, the values that replace the healthy ones, by the start of the series."""


def scenario(fault: dict[str, str], firing: list[str], series: dict[str, str] = HEALTHY) -> dict[str, object]:
    inputs = []
    for name, healthy in series.items():
        values = next((values for start, values in fault.items() if name.startswith(start)), healthy)
        labelled = name.replace("{", '{job="j", instance="i", ')
        inputs.append({"series": labelled, "values": f"{values}x{MINUTES}"})
    check = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{MINUTES}m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing],
    }
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": [check]}


def promtool_test(directory: Path, scenarios: list[dict[str, object]]) -> None:
    (directory / "rules.yml").write_text(rules_yaml())
    (directory / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": scenarios}))
    for command in (["check", "rules", "--lint-fatal", "rules.yml"], ["test", "rules", "test.yml"]):
        done = subprocess.run(["promtool", *command], cwd=directory, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.long
def test_each_alert_fires_alone_for_its_fault_and_none_when_healthy(tmp_path: Path):
    assert list(FAULTS) == [alert.name for alert in ALERTS]
    faults = [scenario(fault, [name]) for name, fault in FAULTS.items()]
    renewal_fails = {'pyswarm_route_certificate_failed{source="acme"': "0x30 1+0"}
    faults.append(scenario(renewal_fails, ["PyswarmRouteCertificateExpiring"]))
    never_scraped = scenario({}, ["PyswarmExporterDown"], {"up{}": "0+0"})
    disk = {
        "alertname": "PyswarmDiskAlmostFull",
        "eval_time": f"{MINUTES}m",
        "exp_alerts": [
            {
                "exp_labels": {"job": "j", "instance": "i", "node": "m1", "node_id": "id1", "severity": "warning"},
                "exp_annotations": {"summary": "The disk of node m1 is 91% full.", "command": "pyswarm system df"},
            }
        ],
    }
    faults[list(FAULTS).index("PyswarmDiskAlmostFull")]["alert_rule_test"] = [disk]
    promtool_test(tmp_path, [scenario({}, []), never_scraped, *faults])


def test_annotations_and_expressions_name_existing_metrics_labels_and_commands():
    for alert in ALERTS:
        names = {name.removesuffix("_bucket") for name in re.findall(r"pyswarm_(\w+)", alert.expression)}
        labels = {label for name in names for label in METRICS[name].labels}
        fields = set(re.findall(r"\{(\w+)\}", alert.summary + alert.command))
        assert fields <= labels | {"value", "duration", "expiry", "percentage"}, alert.name
        program, *words = alert.command.partition("{")[0].split()
        command: click.Command | None = cli
        for word in words if program == "pyswarm" else ():
            if word.startswith("--"):
                assert any(word in parameter.opts for parameter in command.params), alert.name
            else:
                command = command.get_command(click.Context(command), word)
                assert command is not None, alert.name
