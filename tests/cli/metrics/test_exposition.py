"""The exporter's text, its listen address, and the guide's tables."""

import random
import re
import subprocess
from contextlib import suppress

import pytest
from lib.routes.route_samples import sample_routes
from lib.source_checks.source import ROOT
from lib.volumes.backup_samples import ALL_VOLUMES
from prometheus_client.parser import text_string_to_metric_families

from pyswarm.cli.metrics.catalog import METRICS
from pyswarm.cli.metrics.exposition import render
from pyswarm.cli.metrics.readings import Readings
from pyswarm.cli.metrics.server import parse_listen_address
from pyswarm.proto.errors import InvalidArgument, Unavailable
from pyswarm.proto.v1 import ca_pb2, metrics_pb2, raft_pb2, usage_pb2

HOSTNAME = 'a"} 1\npyswarm_up 7\x1b[2J\\'
SERVICE = {"name": "shop_web", "stack": "shop"}


def full_readings(**changes: object) -> Readings:
    histogram = {"bounds_seconds": [0.1, 1.0], "counts": [1, 2, 3], "sum_seconds": 40.0}
    manager = {"node_id": "n1", "memory_bytes": 1, "requests": {"OK": 1}, "failures": {"routes": 1}}
    manager |= dict.fromkeys(("commit", "fsync", "loop_lag"), histogram)
    member = {"member": {"node_id": "n1"}, "lag": 0, "report": {"role": raft_pb2.LEADER, "has_quorum": True}}
    usage = {"cpu_cores": 0.5, "memory_bytes": 10, "network": {}, "layer": {"limit_bytes": 8}}
    task = {"service_name": "shop_web", "stack": "shop", "slot": 1, "usage": usage}
    node = {
        "hostname": HOSTNAME,
        "cpu_total_cores": 2,
        "memory_total_bytes": 8,
        "restarting_containers": [{"name": "db"}],
    }
    service = {"state": "serving", "reason": "ready"}
    service |= {"id": "s1", "oom_killed_tasks": 1, "is_autoscale_at_max": False, "job_succeeded_at": 5, **SERVICE}
    service |= {"rolled_back_at": 5, "is_cron_run_failed": False, "cron_run_overdue_at": 5}
    parts = {
        "raft": raft_pb2.RaftStatusResponse(group={"standings": [member]}, hostnames={"n1": HOSTNAME}),
        "managers": metrics_pb2.ListManagerMetricsResponse(managers=[manager]),
        "cluster": metrics_pb2.ClusterMetrics(
            nodes_by_state={"ready": 1},
            tasks_by_state={"running": 2},
            nodes=[{"id": "n1", "hostname": HOSTNAME, "certificate_expires_at": 9}, {"id": "n2", "hostname": HOSTNAME}],
            services=[service],
        ),
        "usage": usage_pb2.GetUsageResponse(
            nodes=[
                {"node_id": "n1", "usage": {"disk": {}, "pressure": {}, "daemons": [{}]}, **node},
                {"node_id": "n2", **node},
            ],
            services=[{"service_id": "s1", "usage": usage, "oom_kills_total": 2, **SERVICE}],
            tasks=[task, task],
            total_tasks=2,
        ),
        "external_cas": ca_pb2.CheckExternalCAsResponse(external_cas=[{"url": "https://ca.test", "problem": "x"}]),
    }
    return Readings(**{**parts, "backups": ALL_VOLUMES, "routes": sample_routes(1e9), "per_task": True, **changes})


def values(readings: Readings, name: str, **labels: str) -> list[float]:
    samples = (s for family in text_string_to_metric_families(render(readings).decode()) for s in family.samples)
    return [s.value for s in samples if s.name == f"pyswarm_{name}" and labels.items() <= s.labels.items()]


@pytest.mark.long
def test_every_metric_is_produced_and_promtool_accepts_them():
    text = render(full_readings())
    assert re.findall(r"# TYPE pyswarm_(\w+) (\w+)", text.decode()) == [(n, m.type) for n, m in METRICS.items()]
    done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (0, b"")


def test_a_hostname_stays_text_and_need_not_be_unique():
    assert b"\x1b" not in render(full_readings())
    assert values(full_readings(), "up") == [1]
    assert values(full_readings(), "node_ready") == [0, 0]


def test_figures_are_combined():
    readings = full_readings()
    assert values(readings, "manager_fsync_seconds_bucket") == [1, 3, 6]
    assert values(readings, "service_oom_kills_total") == [3]
    assert values(readings, "task_memory_bytes", slot="1") == [20]
    assert values(readings, "external_ca_up") == [0]


def test_each_task_of_the_proxy_has_its_own_request_counters():
    readings = full_readings()
    assert values(readings, "route_requests_total", service="shop_web") == [100, 100]
    assert values(readings, "route_response_seconds_bucket", proxy_task="t1", le="0.01") == [94]
    assert values(readings, "route_errors_total", service="blog") == [0, 0]


def test_a_host_has_one_certificate_however_many_routes_it_has():
    readings, expiry = full_readings(), "route_certificate_expiry_timestamp_seconds"
    assert values(readings, "route_info", host="shop.example") == [1, 1]
    assert values(readings, expiry, host="shop.example") == [1e9 + 80 * 86_400]
    assert values(readings, expiry, host="api.example") == []
    assert values(readings, "route_certificate_failed", host="api.example") == [1]


def test_each_volume_has_the_state_of_its_backups():
    readings = full_readings()
    assert values(readings, "volume_backup_failed", volume="wiki_files") == [1]
    assert values(readings, "volume_backup_failed", volume="shop_data") == [0]
    assert values(readings, "volume_retained_bytes", volume="shop_data") == [2_000_000]
    assert values(readings, "volume_backup_last_success_timestamp_seconds", volume="wiki_files") == []
    assert values(readings, "volume_backup_failed", volume="scratch") == []


@pytest.mark.long
def test_only_cluster_volumes_have_an_availability_and_a_standby():
    readings, names = full_readings(), ("orders", "mail", "photos", "shop_data")
    for metric, expected in {
        "volume_available": [[1], [0], [1], []],
        "volume_standby_overdue": [[0], [1], [1], []],
        "volume_standby_age_seconds": [[40.2], [720], [], []],
        "volume_pool_used_bytes": [[60 << 30], [], [], []],
        "volume_snapshot_overdue": [[0], [], [], []],
        "volume_used_bytes": [[12 << 30], [], [45 << 30], []],
    }.items():
        assert [values(readings, metric, volume=name) for name in names] == expected


@pytest.mark.long
def test_a_missing_figure_has_no_series():
    assert values(full_readings(), "node_cpu_cores", node_id="n2", kind="used") == []
    assert values(full_readings(), "node_disk_bytes", node_id="n2") == []
    without_usage = full_readings(usage=None, failure=Unavailable("down"))
    assert (values(without_usage, "up"), values(without_usage, "service_oom_kills_total")) == ([0], [])


@pytest.mark.parametrize(
    ("text", "address"),
    [("9324", "127.0.0.1:9324"), (":9324", "127.0.0.1:9324"), ("0.0.0.0:1", "0.0.0.0:1"), ("[::1]:2", "[::1]:2")],
)
def test_the_address_is_loopback_unless_another_is_given(text: str, address: str):
    assert str(parse_listen_address(text)) == address


@pytest.mark.parametrize("text", ["", "10.0.0.1", "name:80", "::1:80", "[10.0.0.1]:80", "65536", "9" * 9000])
def test_a_bad_address_is_refused(text: str):
    with pytest.raises(InvalidArgument, match="invalid address"):
        parse_listen_address(text)


def test_any_address_is_parsed_or_refused():
    choices = random.Random(1).choices
    for length in range(2_000):
        with suppress(InvalidArgument):
            address = parse_listen_address("".join(choices([*"[]:.%19²\0 ", "::1", "127.0.0.1"], k=length % 7)))
            assert parse_listen_address(str(address)) == address


def test_the_reference_lists_every_metric():
    page = (ROOT / "docs/reference/metrics.md").read_text().splitlines()
    rows = [f"| `{name}` | {each.type} | {', '.join(each.labels)} | {each.help} |" for name, each in METRICS.items()]
    assert [line for line in page if re.match(r"\| `\w+` \| (gauge|counter|histogram) ", line)] == rows
