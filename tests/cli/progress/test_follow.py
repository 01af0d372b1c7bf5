"""Commands that change a service follow its progress, and exit with the real outcome."""

import os
import signal
from typing import Any

import pytest
from lib.fakes.control import FakeControl, Step
from lib.managers.migration import with_attempts
from lib.specs.builders import a_node, a_task
from msgspec.structs import replace

from pyswarm.proto.model.objects import UpdateStatus
from pyswarm.proto.model.states import TaskState, UpdateState

CREATE = ["service", "create", "--no-resolve-image", "--name", "web", "--update-monitor", "0s"]


def task_becomes(slot: int, state: TaskState, *, name: str = "", err: str = "", desired: int = 512) -> Step:
    def step(control: FakeControl) -> None:
        service = next(iter(control.services.values()))
        control.add(
            a_task(
                name or f"task{slot}",
                service=service,
                slot=slot,
                node="n1",
                state=state,
                err=err,
                desired=TaskState(desired),
            )
        )
        control.add(*with_attempts(service, [task for task in control.tasks.values() if task.slot == slot]))

    return step


@pytest.fixture
def cluster(control: Any) -> Any:
    control.add(a_node("n1"))
    return control


def test_create_follows_until_the_service_has_converged(pyswarm: Any, cluster: Any) -> None:
    cluster.on_write = [
        task_becomes(1, TaskState.PREPARING),
        task_becomes(2, TaskState.PREPARING),
        task_becomes(1, TaskState.RUNNING),
        task_becomes(2, TaskState.RUNNING),
    ]
    assert pyswarm.ok(*CREATE, "--replicas", "2", "web:1") == (
        "service-web\nweb: 0/2 running\nweb: 1/2 running\nweb: 2/2 running\nverify: Service web converged\n"
    )


def test_quiet_create_prints_only_the_id(pyswarm: Any, cluster: Any) -> None:
    cluster.on_write = [task_becomes(1, TaskState.RUNNING)]
    assert pyswarm.ok(*CREATE, "-q", "web:1") == "service-web\n"


def test_create_detached_does_not_wait(pyswarm: Any, cluster: Any) -> None:
    assert pyswarm.ok(*CREATE, "-d", "web:1") == "service-web\n"


def test_create_reports_why_tasks_keep_failing(pyswarm: Any, cluster: Any) -> None:
    cluster.on_write = [task_becomes(1, TaskState.READY, name="task9", desired=384)] + [
        task_becomes(1, TaskState.REJECTED, name=f"task{n}", err="No such image: web:1", desired=640) for n in range(3)
    ]
    result = pyswarm.run(*CREATE, "web:1")
    assert result.status == 1
    assert result.out == "service-web\nweb: 0/1 running\nweb.1: No such image: web:1\n"
    assert result.err == (
        "Error: task web.1 failed 3 times: No such image: web:1\n"
        "It has not started, so it has no output: `pyswarm service ps --no-trunc web` has the whole error. "
        "If that is about its image, correct the name or tag, push the image, or log in to its registry.\n"
    )


def test_removing_a_followed_service_ends_the_wait(pyswarm: Any, cluster: Any) -> None:
    cluster.on_write = [lambda control: control.services.clear()]
    assert pyswarm.fails(*CREATE, "web:1") == "Error: service web was removed\n"


def test_scale_follows_every_service_it_scaled(pyswarm: Any, cluster: Any) -> None:
    pyswarm.ok(*CREATE, "-d", "web:1")
    cluster.on_write = [task_becomes(1, TaskState.RUNNING), task_becomes(2, TaskState.RUNNING)]
    out = pyswarm.ok("service", "scale", "web=2")
    assert out.startswith("web scaled to 2\nweb: ")
    assert out.endswith("web: 2/2 running\nverify: Service web converged\n")


def test_update_fails_when_the_cluster_pauses_it(pyswarm: Any, cluster: Any) -> None:
    pyswarm.ok(*CREATE, "-d", "web:1")
    cluster.on_write = [
        lambda control: control.add(
            replace(
                next(iter(control.services.values())),
                update_status=UpdateStatus(UpdateState.PAUSED, started_at=9, message="because of a test"),
            )
        )
    ]
    result = pyswarm.run("service", "update", "--no-resolve-image", "--image", "web:2", "web")
    assert result.status == 1
    assert result.err.startswith("Error: the update is paused: because of a test\nSee `pyswarm service ps")


def test_a_concurrent_update_is_not_overwritten(pyswarm: Any, cluster: Any) -> None:
    pyswarm.ok(*CREATE, "-d", "web:1")

    def concurrent_write(control: FakeControl) -> None:
        service = next(iter(control.services.values()))
        control.add(replace(service, version=service.version + 1, spec=replace(service.spec, labels={"by": "us"})))

    cluster.after_next_task_list(concurrent_write)
    result = pyswarm.run("service", "update", "--no-resolve-image", "--image", "web:2", "web")
    assert result.status == 1
    assert "is at version" in result.err
    assert "It was changed since you read it" in result.err


def test_ctrl_c_stops_only_the_waiting_and_prints_a_notice(pyswarm: Any, cluster: Any) -> None:
    cluster.on_write = [lambda _: os.kill(os.getpid(), signal.SIGINT)]
    result = pyswarm.run(*CREATE, "web:1")
    assert result.status == 1
    assert result.err.endswith("Operation continuing in background.\nUse `pyswarm service ps web` to check progress.\n")
    assert set(cluster.services) == {"service-web"}
