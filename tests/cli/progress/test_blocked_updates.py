"""A command that follows several services is patient with a blocked update only while another service is active."""

import asyncio
import io
from typing import Any

import pytest
from lib.fakes.control import FakeControl
from lib.specs.builders import a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.api import connect
from pyswarm.cli.library.waits.services import follow
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.common.rules.convergence import deadline
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.rules.tasks.task_waits import blocked_reason
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import Hold, Service, UpdateStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.spec import Dependency, UpdateConfig
from pyswarm.proto.model.states import FailureAction, TaskState, UpdateState

BLOCKED = ReasonCode.UPDATE_BLOCKED.of(cause="another member is down")


@pytest.fixture
def cluster(pyswarm: Any, control: FakeControl, monkeypatch: pytest.MonkeyPatch) -> FakeControl:
    monkeypatch.setenv("PYSWARM_ROOT", str(pyswarm.paths.root))
    control.add(a_node("n1"))
    return control


def add_blocked(cluster: FakeControl, name: str) -> None:
    """Its deadline is 0.1 s: with `retry`, the command adds no time for the managers to act."""
    update = UpdateConfig(progress_deadline_seconds=0.1, monitor_seconds=0, failure_action=FailureAction.RETRY)
    status = UpdateStatus(UpdateState.UPDATING, started_at=1.0, message=str(BLOCKED), reason=BLOCKED)
    service = replace(a_service(name, spec_version=2, update=update), update_status=status)
    cluster.add(service)
    cluster.add(replace(a_task(f"{name}-old", service=service, node="n1", state=TaskState.RUNNING), spec_version=1))


def add_active(cluster: FakeControl, state: TaskState) -> None:
    service = a_service("active", update=UpdateConfig(progress_deadline_seconds=0.6, monitor_seconds=0.6))
    cluster.add(service)
    cluster.add(a_task("new", service=service, node="n1", state=state))


async def failure_of(cluster: FakeControl) -> tuple[str, str]:
    """Follow all services, and return the error and the output."""
    services: list[Service] = list(cluster.services.values())
    output = io.StringIO()
    async with connect("default") as client, asyncio.timeout(10):
        with pytest.raises(FailedPrecondition) as failure:
            await follow(client, [Goal(s.id, s.spec.name) for s in services], Reporter(output, is_quiet=False).show)
    return failure.value.message, output.getvalue()


async def test_the_deadline_of_a_blocked_update_starts_when_the_active_service_has_converged(cluster: FakeControl):
    add_blocked(cluster, "waiting")
    add_active(cluster, TaskState.RUNNING)
    error, output = await failure_of(cluster)
    assert error == f"service waiting made no progress for 0.1 s (the progress deadline): {BLOCKED}"
    assert output.index(str(BLOCKED)) < output.index("Service active converged")


async def test_a_stalled_service_is_blamed_instead_of_the_update_that_waits_for_it(cluster: FakeControl):
    add_blocked(cluster, "waiting")
    add_active(cluster, TaskState.PREPARING)
    error, _ = await failure_of(cluster)
    assert error.startswith("task active.1 made no progress for 0.6 s")


async def test_services_that_all_wait_do_not_keep_each_other_from_the_deadline(cluster: FakeControl):
    add_blocked(cluster, "a")
    add_blocked(cluster, "b")
    cluster.add(replace(a_service("app", depends_on=(Dependency("a"),)), hold=Hold("waits until a is healthy")))
    prepared = a_task("a-new", service=cluster.services["a"], node="", state=TaskState.PENDING, spec_version=2)
    cluster.add(prepared)
    error, _ = await failure_of(cluster)
    assert error == f"service a made no progress for 0.1 s (the progress deadline): {BLOCKED}"


def add_waiting_for_down_member(cluster: FakeControl, name: str) -> None:
    """It has the default deadline, which is longer than the test may take."""
    add_blocked(cluster, name)
    service, reason = cluster.services[name], blocked_reason("member other is down", down_member="other")
    status = replace(service.update_status, message=str(reason), reason=reason)
    cluster.add(replace(service, spec=replace(service.spec, update_config=UpdateConfig()), update_status=status))


async def test_a_member_that_nothing_repairs_ends_the_wait_before_the_deadline(
    cluster: FakeControl, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(deadline, "DOWN_MEMBER_SECONDS_MAX", 0.1)
    add_waiting_for_down_member(cluster, "waiting")
    add_active(cluster, TaskState.RUNNING)
    error, output = await failure_of(cluster)
    assert error == "waiting to replace a running task: member other is down"
    assert "Service active converged" in output
