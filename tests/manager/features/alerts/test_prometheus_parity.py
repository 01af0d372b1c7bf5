"""The predicates and the PromQL rules agree: each scenario goes through detection, and the exporter and promtool."""

import json
import subprocess
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from lib.routes.route_api import routed
from lib.specs.builders import a_service, a_task
from lib.worlds.alert_world import DAY, START, AlertWorld, root_ca
from msgspec.structs import replace

from pyswarm.cli.metrics.exposition import render
from pyswarm.cli.metrics.rules import ALERTS, rules_yaml
from pyswarm.common.alerts.catalogue import RULES, is_due
from pyswarm.common.pki.identity import expiry_of
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.haproxy.maps import route_id
from pyswarm.proto.model.objects import ExternalCA, JobStatus, Listeners, UpdateStatus
from pyswarm.proto.model.routes import HostCertificate
from pyswarm.proto.model.spec import Autoscale, CronSchedule, PortConfig, ReplicatedJob, RestartPolicy
from pyswarm.proto.model.states import JobState, NodeState, RestartCondition, TaskState, UpdateState
from pyswarm.proto.model.volumes import (
    BackupPolicy,
    BackupStatus,
    BackupTarget,
    ClusterVolume,
    ManagedVolume,
    VolumeCopy,
)
from pyswarm.proto.v1.types_pb2 import LayerUsage
from pyswarm.proto.v1.usage_pb2 import RestartingContainer
from pyswarm.proto.v1.volume_jobs_pb2 import PoolReport

MINUTES, INTERVAL_MINUTES = 32, 2
HOST = "shop.example.com"

Step = Callable[[AlertWorld, int], object]
"""Called with the minute of each reading."""


def at(minutes: tuple[int, ...] | range, change: Callable[[AlertWorld], object]) -> Step:
    return lambda world, minute: minute in minutes and change(world)


def always(change: Callable[[AlertWorld], object]) -> Step:
    return at(range(MINUTES + 1), change)


def write_journal(world: AlertWorld, *, slow: int) -> None:
    world.journal_writes = [world.journal_writes[0] + 1000 - slow, world.journal_writes[1] + slow]


def shorten_certificates(world: AlertWorld) -> None:
    world.change("cluster1", spec=replace(world.view.cluster.spec, node_cert_expiry_seconds=DAY))
    world.certificate_expiry["w1"] = START + DAY / 2


def expire_root(world: AlertWorld, *, days: int) -> None:
    lifetime_seconds = expiry_of(root_ca().certificate_pem.encode()) - START
    world.change("cluster1", root_ca=root_ca(START + days * DAY - lifetime_seconds))


def break_external_ca(world: AlertWorld) -> None:
    world.change("cluster1", root_ca=replace(root_ca(), external_cas=(ExternalCA(url="https://ca.test"),)))
    world.ca_problem = "refused the connection"


def close_port(world: AlertWorld) -> None:
    world.put(a_service("web", ports=(PortConfig(target_port=80, published_port=80),)))
    world.change("t0", status=replace(world.objects["t0"].status, listeners=Listeners((81,))))


def autoscale(world: AlertWorld, *, maximum: int) -> None:
    world.change("web", spec=replace(world.objects["web"].spec, autoscale=Autoscale(1, maximum, nano_cpus=10**8)))


def roll_back(world: AlertWorld, *, hours_ago: int = 0, is_manual: bool = False) -> None:
    status = UpdateStatus(UpdateState.ROLLBACK_COMPLETED, started_at=START - hours_ago * 3600)
    world.change("web", update_status=status, previous_spec=world.objects["web"].spec if is_manual else None)


def run_cron(world: AlertWorld, *states: JobState, suspended: bool = False) -> None:
    job = a_service("job", job=ReplicatedJob(), schedule=CronSchedule("* * * * *", suspended=suspended))
    *runs, last = (JobStatus(number, state, ended_at=START) for number, state in enumerate(states, 1))
    world.put(replace(job, runs=tuple(runs), job_status=last))


def hang_cron(world: AlertWorld) -> None:
    job = a_service("job", job=ReplicatedJob(), schedule=CronSchedule("* * * * *"))
    task = replace(a_task("run", service=job, node="w1"), job_iteration=1)
    world.put(replace(job, job_status=JobStatus(1, JobState.RUNNING, world.now)), task)


def back_up(world: AlertWorld, *, error: str = "", days_ago: int = 0, **of_target: Any) -> None:
    status = BackupStatus(attempted_at=START, succeeded_at=START - days_ago * DAY, error=error)
    policy = BackupPolicy("store", schedule="0 0 * * *")
    world.put(BackupTarget("store", **of_target))
    world.put(ManagedVolume("v", name="data", node_id="w1", node_name="w1", policy=policy, status=status))


def cluster_volume(world: AlertWorld, *, used: int = 10, pool: int = 10, copies: tuple = (), **fields: Any) -> None:
    options = {"limit-bytes": "1000000000", **fields.pop("options", {})}
    cluster = ClusterVolume(options, copy_id="c", epoch=1, **fields)
    world.put(ManagedVolume("v", name="data", node_id="w1", node_name="w1", cluster=cluster, copies=copies))
    entry = {"volume_id": "v", "name": "data", "used_bytes": used * 10**7}
    report = PoolReport(volumes=[entry], capacity_bytes=100, used_bytes=pool, available_bytes=100 - pool)
    world.pools.add(world.view, "w1", report, now=world.now)


def routes(*, runs: bool = True, generation: str = "", error_percent: int = 0, days: int = 60, error: str = "") -> Step:
    def step(world: AlertWorld, minute: int) -> None:
        spec = routed("shop_web", HOST)
        if minute == 0:
            world.add_proxy(spec, nodes=1 if runs else 0)
            world.put(HostCertificate(HOST, issuer="acme", expires_at=START + days * DAY, error=error))
        counts = [100 * minute, *[0] * 11, error_percent * minute]
        counters = " ".join(f"gpc{index}={count} gpc{index}_rate(60000)=0" for index, count in enumerate(counts))
        loaded = generation or proxy_files(world.view)["generation"].decode().strip()
        key = route_id(spec.endpoint_spec.routes[0])
        world.proxy_responses["proxy0"] = f"/run/{loaded}.sock user\n0x1: key={key} use=0 {counters}\n".encode()

    return step


def lose_routed_task(world: AlertWorld, minute: int) -> None:
    routes()(world, minute)
    if minute == 10:
        world.remove("routed0")


def complete(world: AlertWorld) -> None:
    world.put(a_service("web", restart=RestartPolicy(RestartCondition.NONE)))
    world.put(a_task("t0", node="w1", state=TaskState.COMPLETE, desired=TaskState.SHUTDOWN))


SCENARIOS: list[tuple[str, Step]] = [
    ("", always(lambda world: write_journal(world, slow=5))),
    ("SlowFsync", always(lambda world: write_journal(world, slow=20))),
    ("ManagerDown", always(lambda world: world.silent_managers.add("m2"))),
    ("", at((2, 26, 28, 30), lambda world: world.leader_change_times.append(world.now))),
    ("LeaderChangesOften", at((24, 26, 28, 30), lambda world: world.leader_change_times.append(world.now))),
    ("", at((26,), lambda world: world.fail("routes"))),
    ("FeatureFailing", always(lambda world: world.fail("routes"))),
    ("FeatureFailing", always(lambda world: world.fail("orchestrator", "service", "web"))),
    ("FeatureFailing", at((0,), lambda world: world.follower_failures.update(alerts=1))),
    ("NodeDown", at((20,), lambda world: world.set_node_state("m2", NodeState.DOWN))),
    ("", always(lambda world: world.disk_percent.update(w1=90))),
    ("DiskAlmostFull", always(lambda world: world.disk_percent.update(w1=91))),
    ("", always(lambda world: world.report_daemon(memory_mib=200, open_files=800))),
    ("DaemonMemoryHigh", always(lambda world: world.report_daemon(memory_mib=201))),
    ("DaemonOpenFilesHigh", always(lambda world: world.report_daemon(open_files=801))),
    ("", always(shorten_certificates)),
    ("NodeCertificateExpiring", always(lambda world: world.certificate_expiry.update(w1=START + 6 * DAY))),
    ("", at((0,), lambda world: expire_root(world, days=8))),
    ("RootCAExpiring", at((0,), lambda world: expire_root(world, days=6))),
    ("ExternalCADown", at((0,), break_external_ca)),
    ("ReplicasMissing", at((0,), lambda world: world.put(a_service("web", replicas=2)))),
    ("", at((0,), complete)),
    ("PortNotServed", at((0,), close_port)),
    ("", at((2, 26, 28, 30), AlertWorld.crash)),
    ("", at((2, 4, 6, 8), AlertWorld.crash)),
    ("TasksFailing", at((24, 26, 28, 30), AlertWorld.crash)),
    ("", at((30,), lambda world: world.crash(is_oom=True))),
    ("OutOfMemory", at((26, 28), lambda world: world.crash(is_oom=True))),
    ("OutOfMemory", at((26, 28), lambda world: world.survived_oom_kills.update(["web"]))),
    ("", at((0,), lambda world: world.layers.update(t0=LayerUsage(used_bytes=9, limit_bytes=10)))),
    ("WritableLayerFull", at((0,), lambda world: world.layers.update(t0=LayerUsage(limit_bytes=10, is_full=True)))),
    ("", at((2,), lambda world: world.crash(layer_full=True))),
    ("WritableLayerFull", at((26,), lambda world: world.crash(layer_full=True))),
    ("UpdatePaused", at((0,), lambda world: world.change("web", update_status=UpdateStatus(UpdateState.PAUSED)))),
    ("UpdateRolledBack", at((0,), roll_back)),
    ("", at((0,), lambda world: roll_back(world, hours_ago=12))),
    ("", at((0,), lambda world: roll_back(world, is_manual=True))),
    ("CronRunFailed", at((0,), lambda world: run_cron(world, JobState.COMPLETE, JobState.FAILED))),
    ("", at((0,), lambda world: run_cron(world, JobState.FAILED, JobState.COMPLETE))),
    ("", at((0,), lambda world: run_cron(world, JobState.FAILED, suspended=True))),
    ("", at((26,), hang_cron)),
    ("CronRunOverdue", at((0,), hang_cron)),
    ("ContainerRestarting", at((0,), lambda w: w.restarting_containers.update(w1=(RestartingContainer(name="db"),)))),
    ("", at((0,), lambda world: autoscale(world, maximum=2))),
    ("AutoscalerAtMaximum", at((0,), lambda world: autoscale(world, maximum=1))),
    ("", at((0,), back_up)),
    ("VolumeBackupFailed", at((0,), lambda world: back_up(world, error="access denied"))),
    ("VolumeBackupOverdue", at((0,), lambda world: back_up(world, days_ago=3))),
    ("ClusterBackupFailed", at((0,), lambda world: back_up(world, cluster_backup=BackupStatus(error="denied")))),
    ("BackupTargetPaused", at((0,), lambda world: back_up(world, is_paused=True))),
    ("", at((0,), lambda world: cluster_volume(world, used=79, pool=79))),
    ("VolumeAlmostFull", at((0,), lambda world: cluster_volume(world, used=80))),
    ("VolumePoolAlmostFull", at((0,), lambda world: cluster_volume(world, pool=80))),
    ("VolumeUnavailable", at((0,), lambda world: cluster_volume(world, is_missing=True))),
    ("VolumeUnavailable VolumePoolFailed", at((0,), lambda world: cluster_volume(world, pool_error="I/O error"))),
    ("VolumeStandbyOverdue", at((0,), lambda world: cluster_volume(world, options={"standby": "1m"}))),
    (
        "VolumeSnapshotOverdue",
        at((0,), lambda w: cluster_volume(w, options={"snapshot-schedule": "@hourly"}, snapshot_attempted_at=1.0)),
    ),
    ("VolumeDiverged", at((0,), lambda w: cluster_volume(w, copies=(VolumeCopy("old", "m1", is_diverged=True),)))),
    ("", routes(error_percent=4, days=1)),
    ("ProxyDown ReplicasMissing RouteCertificateFailed", routes(runs=False)),
    ("ProxyOutdated", routes(generation="0123")),
    ("RouteDown ReplicasMissing", lose_routed_task),
    ("RouteErrors", routes(error_percent=6)),
    ("RouteCertificateFailed", routes(error="port 80 is closed")),
    ("RouteCertificateFailed RouteCertificateExpiring", routes(error="port 80 is closed", days=13)),
]
"""The rules that must fire at the end of each scenario, without their prefix."""


async def play(step: Step) -> tuple[set[str], list[dict[str, str]]]:
    """Return the rules that the leader finds due at the end, and the exporter's series in promtool's notation."""
    world, series = AlertWorld(), defaultdict(lambda: ["_"] * (MINUTES // INTERVAL_MINUTES + 1))
    expressions = " ".join(rule.expression for rule in ALERTS)
    samples = last_readings = None
    for index, minute in enumerate(range(0, MINUTES + 1, INTERVAL_MINUTES)):
        step(world, minute)
        due = {alert.rule for alert in await world.detect() if is_due(alert, now=world.now)}
        if (readings := await world.readings()) != last_readings:
            samples, last_readings = [line.rpartition(" ") for line in render(readings).decode().splitlines()], readings
        for name, _, value in samples:
            if (metric := name.partition("{")[0]) in expressions:
                # promtool's clock starts at 0.
                series[name][index] = f"{float(value) - START * metric.endswith('_timestamp_seconds'):f}"
        world.clock.advance(60 * INTERVAL_MINUTES)
    return due, [{"series": name, "values": " ".join(values)} for name, values in series.items()]


def test_every_rule_of_both_kinds_has_a_scenario():
    in_both = {rule.name for rule in ALERTS if rule.hold_seconds is not None} - {"PyswarmNoLeader"}
    assert {f"Pyswarm{name}" for names, _ in SCENARIOS for name in names.split()} == in_both


@pytest.mark.long
async def test_the_leader_and_prometheus_raise_the_same_alerts(tmp_path: Path):
    tests = []
    for index, (names, step) in enumerate(SCENARIOS):
        expected = {f"Pyswarm{name}" for name in names.split()}
        due, series = await play(step)
        assert {rule for rule in due if RULES[rule].expression} == expected, f"scenario {index}"
        check = {
            "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{MINUTES}m",
            "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
        }
        tests.append(
            {
                "name": f"scenario {index}",
                "interval": f"{INTERVAL_MINUTES}m",
                "input_series": series,
                "promql_expr_test": [check],
            }
        )
    (tmp_path / "rules.yml").write_text(rules_yaml())
    (tmp_path / "test.yml").write_text(
        json.dumps({"rule_files": ["rules.yml"], "evaluation_interval": f"{INTERVAL_MINUTES}m", "tests": tests})
    )
    command = ["promtool", "test", "rules", "test.yml"]
    promtool = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert promtool.returncode == 0, promtool.stdout + promtool.stderr
