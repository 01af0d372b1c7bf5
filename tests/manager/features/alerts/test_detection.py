"""The start, end, text and cost of alerts. test_prometheus_parity.py compares their conditions with PromQL."""

import shlex

import pytest
from lib.routes.route_api import routed
from lib.shapes.parts import nodes_for, replicas, snapshot_of
from lib.specs.builders import a_node, a_service, a_service_spec, a_task
from lib.worlds.alert_world import START, AlertWorld
from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.specs.inferred_settings import RESTART_LABEL, with_inferred
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.features.alerts.counter_window import CounterWindow
from pyswarm.manager.features.alerts.predicates.routes import PROXIES_PER_GROUP
from pyswarm.manager.features.alerts.predicates.services import service_alerts
from pyswarm.manager.features.alerts.servicer import AlertsServicer
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.usage.summary import TASKS_PER_STEP
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.attempts import EarlierAttempts, RestartTracker, TaskExit
from pyswarm.proto.model.conditions import DISK_READ_ONLY, NodeCondition
from pyswarm.proto.model.keeps import Keeps
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    ContainerStatus,
    CronStatus,
    JobStatus,
    Listeners,
    TaskStatus,
    UpdateStatus,
)
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.reboots import REBOOTS_ID, RebootOperation, RebootPhase, Reboots, RebootState, RebootStep
from pyswarm.proto.model.spec import ContainerSpec, CronSchedule, ReplicatedJob, RestartPolicy
from pyswarm.proto.model.states import JobState, NodeState, RestartCondition, TaskState, UpdateState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import Backup, BackupPolicy, BackupStatus, BackupTarget, ClusterVolume, ManagedVolume
from pyswarm.proto.v1 import metrics_pb2
from pyswarm.proto.v1.alerts_pb2 import AlertStatus, ListAlertsRequest


@pytest.fixture
def world() -> AlertWorld:
    return AlertWorld()


def lose_worker(world: AlertWorld, state: TaskState = TaskState.RUNNING) -> None:
    """No other node can run its task."""
    world.set_node_state("w1", NodeState.DOWN)
    world.put(a_task("t0", node="w1", state=state, desired=TaskState.SHUTDOWN))
    world.start_task(TaskState.PENDING, node="")


async def crash_loop(world: AlertWorld, **of_crash: object) -> None:
    for _ in range(4):
        assert await world.run(15) == set()
        world.crash(**of_crash)
    await world.run(15)


@pytest.mark.long
@pytest.mark.parametrize("task_state", [TaskState.RUNNING, TaskState.SHUTDOWN])
async def test_a_lost_node_is_one_incident_that_explains_its_tasks_and_volumes(world: AlertWorld, task_state):
    world.put(ManagedVolume("v1", name="local", node_id="w1", backups=(Backup("0badc0de", "offsite"),)))
    world.put(ManagedVolume("v2", name="data", node_id="w1", cluster=ClusterVolume(epoch=1)))
    lose_worker(world, task_state)
    assert await world.run(45) == set()
    assert await world.run(15) == await world.run(600) == {"NodeDown"}
    (incident,) = world.incidents
    assert (incident.summary, incident.since) == ("Node w1 is not ready. Cause: heartbeat failure", START)
    assert incident.severity == "critical", "it stands for the volumes' alerts"
    explained = {alert.rule for alert in await world.detect() if alert.caused_by == incident.key}
    assert explained == {"PyswarmReplicasMissing", "PyswarmVolumeDataLost", "PyswarmVolumeUnavailable"}
    world.set_node_state("w1", NodeState.READY)
    assert await world.run(60) == set(), "its task takes a while to start again"
    assert await world.run(300) == {"ReplicasMissing"}


async def test_a_lost_node_explains_its_manager_and_its_proxy(world: AlertWorld):
    world.add_proxy(routed("shop_web", "shop.test", protocol="http"), nodes=1)
    world.change("proxy0", desired_state=TaskState.SHUTDOWN)
    world.silent_managers.add("m2")
    for id in ("m2", "p1"):
        world.set_node_state(id, NodeState.DOWN)
    assert await world.run(180) == {"NodeDown"}
    causes = {alert.rule: alert.caused_by for alert in await world.detect() if alert.caused_by}
    assert (causes["PyswarmManagerDown"], causes["PyswarmProxyDown"]) == ("PyswarmNodeDown/m2", "PyswarmNodeDown/p1")


async def test_a_lost_node_does_not_hide_a_service_whose_task_has_moved(world: AlertWorld):
    lose_worker(world)
    world.start_task(TaskState.PREPARING, node="m1")
    assert await world.run(330) == {"NodeDown", "ReplicasMissing"}


async def test_interruptions_and_single_failures_are_no_incident(world: AlertWorld):
    for _ in range(3):
        world.set_node_state("w1", NodeState.UNKNOWN)
        world.crash(restarts=False)
        assert await world.run(15) == set()
        world.set_node_state("w1", NodeState.READY)
        world.start_task()
        assert await world.run(30) == set()


@pytest.mark.long
async def test_a_slow_rolling_update_is_no_incident_until_it_is_stuck(world: AlertWorld):
    world.put(replace(a_service("web", replicas=30), update_status=UpdateStatus(UpdateState.UPDATING)))
    for slot in range(2, 12):
        world.start_task(slot=slot)
        assert await world.run(60) == set()
    assert await world.run(600) == {"ReplicasMissing"}


async def test_a_planned_reboot_neither_raises_nor_resolves_an_alert(world: AlertWorld):
    world.disk_percent["w1"] = 95
    assert await world.run(315) == {"DiskAlmostFull"}
    operation = RebootOperation(state=RebootState.RUNNING, step=RebootStep("w1", phase=RebootPhase.REBOOTING))
    world.put(Reboots(REBOOTS_ID, operation=operation))
    lose_worker(world)
    del world.disk_percent["w1"]
    assert await world.run(330) == world.firing == {"DiskAlmostFull"}
    world.remove(REBOOTS_ID)
    assert "NodeDown" in await world.run(15)


@pytest.mark.long
async def test_a_crash_loop_is_one_incident_through_back_off_and_elections_until_it_is_fixed(world: AlertWorld):
    await crash_loop(world)
    (incident,) = world.incidents
    assert (incident.rule, incident.cause) == ("PyswarmTasksFailing", "task: non-zero exit (3)")
    for _ in range(3):
        world.crash(restarts=False)
        for _ in range(20):
            world.clock.advance(60)
            await world.detect()
            assert [(alert.key, alert.since) for alert in world.incidents] == [(incident.key, incident.since)]
        world.elect_leader()
        world.start_task()
        assert await world.run(15) == {"TasksFailing"}
    world.crash(restarts=False)
    world.change("web", spec_version=2)
    world.start_task()
    await world.run(45)
    assert world.firing == set()


async def test_a_crash_loop_is_detected_without_a_task_history(world: AlertWorld):
    world.change("cluster1", spec=replace(world.view.cluster.spec, task_history_retention_limit=1))
    await crash_loop(world)
    assert world.firing == {"TasksFailing"}


async def test_tasks_that_run_out_of_memory_are_detected_without_a_task_history(world: AlertWorld):
    world.change("cluster1", spec=replace(world.view.cluster.spec, task_history_retention_limit=0))
    for _ in range(2):
        await world.run(30)
        world.crash(is_oom=True)
    assert "OutOfMemory" in await world.run(120)


async def test_a_full_layer_is_detected_from_the_successor_of_a_deleted_task(world: AlertWorld):
    exit = TaskExit("deleted", 1, TaskState.FAILED, ended_at=world.now, layer_full=True)
    world.change("t0", earlier=EarlierAttempts(RestartTracker(last_exit=exit)))
    assert "WritableLayerFull" in await world.run(360)


async def test_a_service_that_exited_with_0_and_is_not_restarted_is_no_incident(world: AlertWorld):
    world.put(a_service("web", restart=RestartPolicy(RestartCondition.NONE)))
    world.put(a_task("t0", node="w1", state=TaskState.COMPLETE, desired=TaskState.SHUTDOWN))
    assert await world.run(900) == set()


def route_to_web(world: AlertWorld, **of_spec: object) -> None:
    routes = routed("shop_web", "shop.example", "www.shop.example", protocol="http").endpoint_spec
    world.add_proxy(replace(a_service_spec("web", **of_spec), endpoint_spec=routes), nodes=1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("of_spec", "cause"),
    [
        ({}, "its task is without a suitable node: no suitable node"),
        ({"replicas": 0}, "it is scaled to 0"),
        ({"is_global": True, "constraints": ("node.labels.a==b",)}, "no available node matches it"),
    ],
)
async def test_a_route_without_a_task_is_one_critical_incident_within_90_s(world: AlertWorld, of_spec, cause: str):
    route_to_web(world, **of_spec)
    world.put(a_task("t0", state=TaskState.PENDING, err="no suitable node"))
    if of_spec:
        world.remove("t0")
    assert await world.run(45) == set()
    assert await world.run(45) == await world.run(900) == {"RouteDown"}
    (incident,) = world.incidents
    assert (incident.severity, incident.command) == ("critical", "pyswarm why web")
    assert incident.summary == f"http://shop.example is down. Cause: {cause}"


async def test_a_first_deploy_gets_5_minutes_to_start_before_its_route_is_down(world: AlertWorld):
    route_to_web(world)
    world.change("web", created_at=START)
    world.put(a_task("t0", node="w1", state=TaskState.PREPARING, since=START, created_at=START))
    assert await world.run(285) == set()
    assert "RouteDown" in await world.run(90)


async def test_a_first_deploy_that_cannot_start_is_down_as_soon_as_any_other_service(world: AlertWorld):
    route_to_web(world)
    world.change("web", created_at=START)
    world.put(a_task("t0", state=TaskState.PENDING, since=START, created_at=START))
    assert await world.run(105) == {"RouteDown"}


@pytest.mark.parametrize(("node_id", "rules"), [("w1", set()), ("removed", {"RouteDown"})])
async def test_a_planned_reboot_explains_a_global_service_of_only_that_node(world: AlertWorld, node_id: str, rules):
    route_to_web(world, is_global=True, constraints=(f"node.id=={node_id}",))
    operation = RebootOperation(state=RebootState.RUNNING, step=RebootStep("w1", phase=RebootPhase.REBOOTING))
    world.put(Reboots(REBOOTS_ID, operation=operation))
    world.remove("t0")
    world.set_node_state("w1", NodeState.DOWN)
    assert await world.run(180) == rules


async def test_a_route_stays_down_while_its_only_task_is_in_a_crash_loop(world: AlertWorld):
    route_to_web(world)
    for _ in range(8):
        world.crash(restarts=False)
        await world.run(15)
        newest = max(world.view.tasks_of_service("web"), key=lambda task: task.attempt)
        world.change(newest.id, status=TaskStatus(TaskState.RUNNING, world.now, running_at=world.now))
        await world.run(15)
    assert "RouteDown" in world.firing
    assert "RouteDown" in await world.run(30)
    await world.run(30)
    assert "RouteDown" not in world.firing


@pytest.mark.long
async def test_a_route_is_down_if_nothing_listens_on_its_port(world: AlertWorld):
    route_to_web(world)
    world.change("t0", status=replace(world.objects["t0"].status, listeners=Listeners((80,))))
    assert await world.run(600) == {"RouteDown"}
    assert "nothing listens on 8000" in world.incidents[0].cause


async def test_a_route_that_is_down_with_its_node_makes_that_incident_critical(world: AlertWorld):
    route_to_web(world)
    lose_worker(world)
    assert await world.run(90) == {"NodeDown"}
    assert world.incidents[0].severity == "critical"


async def test_a_route_is_not_down_while_one_replica_serves_or_for_a_short_restart(world: AlertWorld):
    route_to_web(world, replicas=2)
    assert await world.run(120) == set()
    world.crash(restarts=False)
    assert await world.run(45) == set()
    world.start_task()
    assert await world.run(60) == set()


async def test_a_failed_backup_is_an_incident_within_a_minute_and_names_its_error(world: AlertWorld):
    status = BackupStatus(attempted_at=START, error="Fatal: rest:https://user:hunter2@store.test/ refused\nCheck it.")
    world.put(BackupTarget("s"), ManagedVolume("v", name="data", node_id="w1", policy=BackupPolicy("s"), status=status))
    assert await world.run(45) == {"VolumeBackupFailed"}
    assert (
        world.incidents[0].cause == "Fatal: rest:https://store.test/ refused. Check it. Last successful backup: none."
    )
    world.change("v", status=BackupStatus(world.now, world.now))
    assert await world.run(15) == set()


@pytest.mark.parametrize("keeps_failed_runs", [True, False])
async def test_a_failed_cron_run_lasts_through_the_next_run_until_one_completes(world: AlertWorld, keeps_failed_runs):
    completed, failed = JobStatus(1, JobState.COMPLETE), JobStatus(2, JobState.FAILED, message="exit 7")
    job = a_service("job", job=ReplicatedJob(), schedule=CronSchedule("* * * * *"))
    world.put(replace(job, runs=(completed,), job_status=failed))
    assert await world.run(15) == {"CronRunFailed"}
    assert world.incidents[0].cause == "exit 7"
    runs = (completed, failed) if keeps_failed_runs else (completed,)
    world.change("job", runs=runs, job_status=JobStatus(3, JobState.RUNNING))
    assert await world.run(15) == {"CronRunFailed"}
    world.change("job", job_status=JobStatus(3, JobState.COMPLETE))
    assert await world.run(15) == set()


async def test_a_missed_cron_run_raises_an_alert_although_the_run_before_it_completed(world: AlertWorld):
    job = a_service("job", job=ReplicatedJob(), schedule=CronSchedule("0 3 * * *"))
    missed = CronStatus(since=1.0, last_at=world.now, message="it was missed by 600 s, and the window is 300 s")
    world.put(replace(job, cron=missed, job_status=JobStatus(1, JobState.COMPLETE)))
    assert await world.run(15) == {"CronRunFailed"}
    assert "missed by 600 s" in world.incidents[0].cause
    world.change("job", cron=replace(missed, message=""), job_status=JobStatus(2, JobState.COMPLETE))
    assert await world.run(15) == set()


async def test_the_alert_for_a_failed_import_names_the_restart_setting(world: AlertWorld):
    load = a_service("load", replicas=1)
    load = replace(load, spec=with_inferred(load.spec, RESTART_LABEL), keeps=Keeps())
    status = TaskStatus(TaskState.FAILED, world.now, err="exit 1", container_status=ContainerStatus(exit_code=1))
    world.put(
        load, replace(a_task("t", service=load, slot=1, node="w1"), status=status, desired_state=TaskState.SHUTDOWN)
    )
    assert await world.run(630) == {"ReplicasMissing"}
    assert "`restart:`" in world.incidents[0].cause


async def test_a_failed_job_without_a_schedule_raises_an_alert(world: AlertWorld):
    world.put(
        replace(a_service("job", job=ReplicatedJob()), job_status=JobStatus(1, JobState.FAILED, message="exit 7"))
    )
    assert await world.run(630) == {"ReplicasMissing"}
    assert world.incidents[0].cause == "exit 7"


async def test_a_rollback_names_the_failure_and_ends_with_the_next_update(world: AlertWorld):
    world.crash()
    world.change("web", spec_version=2, update_status=UpdateStatus(UpdateState.ROLLBACK_COMPLETED, started_at=START))
    assert await world.run(15) == {"UpdateRolledBack"}
    assert world.incidents[0].cause == "task: non-zero exit (3)"
    world.change("web", previous_spec=world.objects["web"].spec)
    assert await world.run(15) == set()


async def test_a_node_condition_is_an_alert_with_its_remedy(world: AlertWorld):
    condition = NodeCondition(DISK_READ_ONLY, "/var is read-only", "Check the disk.", since=START)
    world.change("w1", status=replace(world.objects["w1"].status, conditions=(condition,)))
    assert await world.run(120) == {"NodeImpaired"}
    assert (world.incidents[0].cause, world.incidents[0].remedy) == (condition.summary, "Check the disk.")


@pytest.mark.long
async def test_what_a_new_leader_cannot_know_yet_is_not_resolved(world: AlertWorld):
    world.disk_percent["w1"] = 95
    for _ in range(3):
        await world.run(120)
        world.survived_oom_kills["web"] += 1
    incidents = world.incidents
    assert world.firing == {"DiskAlmostFull", "OutOfMemory"}
    world.elect_leader()
    del world.disk_percent["w1"]
    await world.run(60)
    assert world.incidents == incidents
    world.disk_percent["w1"] = 50
    await world.run(900)
    assert world.firing == set()


async def test_an_unreadable_source_keeps_its_alerts_and_is_reported(world: AlertWorld):
    world.silent_managers.add("m2")
    assert await world.run(135) == {"ManagerDown"}
    world.silent_managers.clear()
    world.manager_error = Unavailable("no route to host")
    await world.run(615)
    assert world.firing == {"ManagerDown", "DetectionIncomplete"}
    world.manager_error = None
    assert await world.run(15) == set()


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (str(ReasonCode.UNHEALTHY.of(output="bad key s3cr3t")), "task: unhealthy container: (hidden)"),
        ("exec: postgres-hunter2: not found in 1 path", "exec: (hidden): not found in 1 path"),
    ],
)
async def test_a_cause_has_no_check_output_and_no_value_of_a_variable(world: AlertWorld, error: str, cause: str):
    world.put(a_service("web", container=ContainerSpec(env=("PASSWORD=postgres-hunter2", "DEBUG=1"))))
    await crash_loop(world, err=error)
    assert world.incidents[0].cause == cause


async def test_a_hostname_stays_on_its_line_and_out_of_the_command(world: AlertWorld):
    world.put(a_node("w1", hostname="$(x) {node_id}\n\x1b[2J", state=NodeState.DOWN))
    (alert,) = (alert for alert in await world.detect() if not alert.caused_by)
    assert (alert.summary, alert.command) == ("Node $(x) {node_id}. \\u001b[2J is not ready.", "pyswarm why w1")


def test_a_name_in_a_command_is_one_word():
    name = "a; rm 'b' $(c)\n"
    alert = new_alert("PyswarmTasksFailing", Subject("service", "id", name), service=name)
    assert shlex.split(alert.command) == ["pyswarm", "why", "a; rm 'b' $(c)\\n"]


@pytest.mark.long
async def test_few_proxies_are_asked_at_a_time_and_an_outdated_one_is_still_found(world: AlertWorld):
    world.add_proxy(routed("shop_web", "shop.test", protocol="http"), nodes=50)
    generation = proxy_files(world.view)["generation"].decode().strip()
    world.proxy_responses = {f"proxy{n}": f"/run/{generation}.sock user\n".encode() for n in range(50)}
    world.proxy_responses["proxy9"] = b"/run/0123.sock user\n"
    for _ in range(16):
        world.asked_proxies.clear()
        await world.run(15)
        assert len(set(world.asked_proxies)) <= 3 * PROXIES_PER_GROUP
    assert [alert.key for alert in world.incidents] == ["PyswarmProxyOutdated/p10"]


def test_a_large_service_is_examined_in_small_steps():
    web, count = a_service("web"), 4 * TASKS_PER_STEP
    snapshot = snapshot_of([web], replicas(web, count, nodes_for(count)))
    windows = {
        "failures": CounterWindow(1),
        "fatal_oom_kills": CounterWindow(1),
        "survived_oom_kills": CounterWindow(1),
    }
    metrics = metrics_pb2.ClusterMetrics(services=[{"id": "web"}])
    assert list(service_alerts(snapshot, metrics, firing=(), now=START, **windows)).count(None) > 4


def test_a_window_survives_a_restarted_counter_and_ignores_a_long_gap():
    window = CounterWindow(100)
    for now, value in ((0, 50), (10, 52), (20, 1)):
        window.record({"process": {"errors": value}}, now=now)
    assert (window.increase["errors"], window.is_full) == (3, False)
    window.record({"process": {"errors": 1}}, now=115)
    assert (window.increase["errors"], window.is_full) == (1, True)
    window.record({"process": {"errors": 99}}, now=1000)
    assert (window.increase["errors"], window.is_full) == (0, False)


async def test_the_failed_tasks_of_a_run_are_no_incident_after_the_next_run(world: AlertWorld):
    job = a_service("job", job=ReplicatedJob(), schedule=CronSchedule("* * * * *"))
    tasks = [a_task(f"j{n}", service=job, state=TaskState.FAILED, since=START) for n in range(4)]
    world.put(replace(job, job_status=JobStatus(1, JobState.FAILED)), *(replace(t, job_iteration=1) for t in tasks))
    assert await world.run(15) == {"CronRunFailed"}
    world.change("job", job_status=JobStatus(2, JobState.COMPLETE))
    assert await world.run(30) == set()


async def test_a_proxy_that_cannot_start_is_one_incident(world: AlertWorld):
    world.add_proxy(routed("shop_web", "shop.test", protocol="http"), nodes=1)
    world.change("proxy0", status=TaskStatus(TaskState.PREPARING, err="no such image"))
    assert await world.run(330) == {"ProxyDown"}
    assert "PyswarmReplicasMissing" in {alert.rule for alert in await world.detect()}


@pytest.mark.parametrize("name", ["service_alerts", "fill_cluster_metrics", "has_routes", "cluster.fsync_alerts"])
async def test_a_bug_in_one_source_is_reported_and_spares_the_others(
    world: AlertWorld, monkeypatch: pytest.MonkeyPatch, name: str
):
    def crash(*_args: object, **_kwargs: object) -> None:
        raise KeyError("s3cret")

    await crash_loop(world)
    firing = world.firing
    monkeypatch.setattr(f"pyswarm.manager.features.alerts.detection.{name}", crash)
    world.put(replace(world.view.cluster, floating_address="192.0.2.9", is_floating_address_paused=True))
    world.clock.advance(15)
    alerts = {alert.rule.removeprefix("Pyswarm"): alert for alert in await world.detect()}
    assert alerts.keys() >= {*firing, "FloatingAddressFailed", "DetectionIncomplete"}
    assert "KeyError" in alerts["DetectionIncomplete"].cause
    assert "s3cret" not in str(alerts)


async def listed(
    world: AlertWorld, monkeypatch: pytest.MonkeyPatch, rights: Rights = UNRESTRICTED
) -> list[AlertStatus]:
    monkeypatch.setattr("pyswarm.manager.features.alerts.servicer.caller_rights", lambda: rights)
    return list((await AlertsServicer(world.sources).ListAlerts(ListAlertsRequest(), None)).alerts)


async def test_a_failing_notification_loop_is_listed_although_detection_fails(
    world: AlertWorld, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr("pyswarm.manager.features.alerts.detection.merge_findings", None)
    world.fail("alerts")
    assert {(alert.rule, alert.subject_name) for alert in await listed(world, monkeypatch)} == {
        ("PyswarmFeatureFailing", "alerts"),
        ("PyswarmDetectionIncomplete", "the state of the alerts"),
    }


async def test_a_failure_fires_only_while_it_recurs(world: AlertWorld):
    world.fail("routes")
    assert await world.run(300) == set()
    for _ in range(5):
        world.fail("routes")
        await world.run(30)
    (alert,) = world.incidents
    assert alert.headline == "The feature routes keeps failing on manager m1."
    assert "KeyError" in alert.cause
    assert "s3cret" not in str(alert)
    assert "pyswarm-manager.log" in alert.remedy
    await world.run(90)
    assert world.firing == set()


async def test_a_scoped_user_sees_only_the_failures_of_the_own_stack(
    world: AlertWorld, monkeypatch: pytest.MonkeyPatch
):
    for stack in ("shop", "blog"):
        service = a_service(f"{stack}_web", replicas=0)
        world.put(replace(service, spec=replace(service.spec, labels={STACK_LABEL: stack})))
        world.put(ManagedVolume(f"{stack}-volume", name=f"{stack}_data", node_id="w1"))
        world.fail("orchestrator", "service", service.id)
        world.fail("volumes", "volume", f"{stack}-volume")
    world.fail("reboots")
    assert len(await listed(world, monkeypatch)) == 5
    visible = await listed(world, monkeypatch, Rights(UserRole.VIEWER, Scope(("shop",))))
    assert sorted(alert.subject_name for alert in visible) == ["shop_data", "shop_web"]
    world.remove("shop_web")
    world.clock.advance(15)
    assert "shop_web" not in [alert.subject_name for alert in await listed(world, monkeypatch)]


@pytest.mark.long
async def test_a_service_without_a_lasting_replica_is_critical_and_has_the_remedy_for_its_cause(world: AlertWorld):
    await crash_loop(world, is_oom=True)
    (incident,) = world.incidents
    assert (incident.rule, incident.severity) == ("PyswarmTasksFailing", "critical")
    assert "--reserve-memory" in incident.remedy
