"""Each of a real manager's loops gets a planner that raises. The leader stays, schedules, and alerts until it ends."""

import asyncio
import sys
import time
from collections.abc import Iterator
from functools import partial
from pkgutil import resolve_name
from typing import Any

import pytest
from lib.managers.features import apply_stack
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.routes.route_api import PROXY, proxy_node, routed
from lib.specs.builders import a_service_spec, counting_ids
from msgspec.structs import replace

from pyswarm.common.backoff import Backoff
from pyswarm.manager.core.leader import runner
from pyswarm.manager.core.operations.services import create_service
from pyswarm.manager.store.changes import Create
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.notifications import Destination
from pyswarm.proto.model.objects import STACK_LABEL, ClusterImage
from pyswarm.proto.model.reboots import REBOOTS_ID, Reboots, RebootWindow
from pyswarm.proto.model.spec import Autoscale, ServiceSpec
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import alerts_pb2, alerts_pb2_grpc, control_pb2, control_pb2_grpc, types_pb2

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

PLANNERS = {
    "alerts": "features.alerts.notifier:plan_incidents",
    "autoscaling": "features.autoscaling.loop:decide_scale",
    "backups": "features.backups.loop:cluster_backup_due_at",
    "certificates": "features.routes.certificates.loop:reconcile_records",
    "copies": "features.copies.loop:advance_copy",
    "dead-nodes": "core.leader.dead_nodes:is_lost",
    "floating-address": "core.dispatcher.serving.hub:floating_assignments",
    "images": "core.dispatcher.serving.image_watch:reconcile_images",
    "manager-addresses": "core.leader.leadership:sync_manager_addresses",
    "metrics": "features.metrics.outcomes:Outcomes.record",
    "networks": "core.leader.networks:plan_cleanup",
    "orchestrator": "core.leader.loop:reconcile",
    "reboots": "features.reboots.loop:plan_reboots",
    "releases": "features.releases.loop:advance",
    "restore_points": "features.restore_points.loop:due_decisions",
    "roles": "core.leader.roles:next_role_change",
    "root-rotation": "core.leader.root_rotation:_is_rotating",
    "routes": "features.routes.loop:plan_proxy",
    "scheduler": "core.leader.scheduler_loop:schedule",
    "usage": "features.usage.collector:summarize",
    "volume-owners": "core.leader.volume_owners:record_owners",
    "volumes": "features.volumes.loop:plan_schedule",
}
"""What to break for each loop that the manager starts. A new loop needs an entry."""

FAIL_FOR_ONE_SERVICE = ("orchestrator", "scheduler")
"""No task is scheduled without these, so only their work on the service "bad-FEATURE" fails."""

SHORT_TIMES = {
    "FORGET_SECONDS": 2.0,
    "RESTART": Backoff(0.1, 0.2),
    "RETRY_FAILED_SECONDS": 0.2,
    "EVALUATION_SECONDS": 0.2,
}


@pytest.fixture
def loops(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """The features of the loops that managers start from now on, except the vital ones."""
    features, supervise = set[str](), runner._supervise

    async def recording(loop: runner.Loop, *others: Any) -> None:
        features.update(() if loop.is_vital else (loop.feature,))
        await supervise(loop, *others)

    monkeypatch.setattr(runner, "_supervise", recording)
    for module in [module for name, module in sys.modules.items() if name.startswith("pyswarm.manager.")]:
        for name in SHORT_TIMES.keys() & vars(module).keys():
            monkeypatch.setattr(module, name, SHORT_TIMES[name])
    # Both managers run in this process. When it stalls, as in a garbage collection, the leader must not step down.
    monkeypatch.setattr("pyswarm.manager.config.QUORUM_LOST_ELECTIONS", 60)
    monkeypatch.setattr("pyswarm.manager.core.leader.dead_nodes.POLL_SECONDS", 0.2)
    monkeypatch.setattr("pyswarm.manager.features.copies.loop.IDLE_POLL_SECONDS", 0.2)
    monkeypatch.setattr("pyswarm.manager.features.usage.collector.STEP_SECONDS", 0.2)
    monkeypatch.setattr("pyswarm.manager.features.backups.loop.back_up_to", lambda *_: asyncio.Future())
    return features


@pytest.fixture
def cluster(loops: set[str]) -> Iterator[UserCluster]:
    """Two managers, and something to do for every feature. Nothing is sent, pulled or run."""
    with user_cluster(managers=2) as cluster:
        window = RebootWindow(duration_seconds=3600, time_zone="UTC")
        objects = (PROXY, proxy_node(0, version=0), BackupTarget("store"), Destination("team", is_paused=True))
        cluster.write(*map(Create, (*objects, Reboots(REBOOTS_ID, window=window))))
        cluster.write(Create(ClusterImage(f"shop_web:1@sha256:{'0' * 64}")))
        create(cluster, replace(a_service_spec("scaled"), autoscale=Autoscale(1, 2, nano_cpus=10**8)))
        request = control_pb2.CreateServiceRequest(spec=to_message(routed("shop_web", "a.test"), types_pb2.ServiceSpec))
        cluster.as_root(lambda channel: control_pb2_grpc.ControlStub(channel).CreateService(request))
        begin_release(cluster)
        cluster.write(Create(StackCopy("blog", source="shop", state="ready")))
        yield cluster


def test_a_failing_feature_stays_alone(cluster: UserCluster, loops: set[str]):
    assert loops == PLANNERS.keys()
    for number, feature in enumerate(sorted(loops), 1):
        cluster.write(Create(proxy_node(number, version=0)))
        fail_and_recover(cluster, feature)


def fail_and_recover(cluster: UserCluster, feature: str) -> None:
    with pytest.MonkeyPatch.context() as patch:
        break_planner(patch, feature)
        cluster.replace_leader()  # the next leader reads the same state, and starts all loops
        leader = cluster.leader
        create(cluster, a_service_spec(f"bad-{feature}"))
        create(cluster, a_service_spec(f"good-{feature}"))
        cluster.wait_until(lambda: feature in failing_features(cluster), f"an alert for {feature}")
        cluster.wait_until(lambda: is_scheduled(cluster, f"good-{feature}"), f"a task while {feature} fails")
    cluster.wait_until(lambda: not failing_features(cluster), f"the end of the alert for {feature}")
    cluster.wait_until(lambda: is_scheduled(cluster, f"bad-{feature}"), f"a task after {feature} failed")
    assert cluster.leader is leader, feature
    assert not any(manager.task.done() for manager in cluster.managers), feature


def break_planner(patch: pytest.MonkeyPatch, feature: str) -> None:
    planner = resolve_name(name := f"pyswarm.manager.{PLANNERS[feature]}")

    def faulty(*arguments: Any, **options: Any) -> Any:
        if feature in FAIL_FOR_ONE_SERVICE and f"bad-{feature}" not in repr(arguments[1]):
            return planner(*arguments, **options)
        raise KeyError("injected")

    patch.setattr(name.replace(":", "."), faulty)


def create(cluster: UserCluster, spec: ServiceSpec) -> None:
    """The service's id is its name."""
    decide = partial(create_service, spec=spec, new_id=lambda: spec.name, hooks=())
    cluster.do(cluster.leader.writer.update(decide))


def begin_release(cluster: UserCluster) -> None:
    """It stays unfinished, because no node runs its task."""
    specs, ids = [a_service_spec("blog_web", labels={STACK_LABEL: "blog"})], counting_ids("blog")
    submit = partial(apply_stack, name="blog", specs=specs, prune=False, new_id=lambda: next(ids), hooks=())
    cluster.do(cluster.leader.writer.update(lambda snapshot: submit(snapshot, now=time.time())[0]))


def is_scheduled(cluster: UserCluster, service_id: str) -> bool:
    return any(task.state is TaskState.ASSIGNED for task in cluster.snapshot.tasks_of_service(service_id))


def failing_features(cluster: UserCluster) -> set[str]:
    request = alerts_pb2.ListAlertsRequest()
    alerts = cluster.as_root(lambda channel: alerts_pb2_grpc.AlertsStub(channel).ListAlerts(request)).alerts
    summaries = (alert.summary for alert in alerts if alert.rule == "PyswarmFeatureFailing")
    return {summary.removeprefix("The feature ").split()[0] for summary in summaries}
