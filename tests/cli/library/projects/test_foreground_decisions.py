"""The decisions behind `up --exit-code-from` and `compose wait`."""

from pathlib import Path
from typing import Any

import pytest
from lib.specs.builders import a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project, parse_project
from pyswarm.cli.library.projects.running.exits import ContainerExit, exits_of, has_pending_exit
from pyswarm.cli.library.projects.running.foreground import (
    ForegroundOptions,
    aborts,
    attached_keys,
    final_status,
    without_retries,
)
from pyswarm.cli.library.projects.running.members import Member
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import ContainerStatus, TaskStatus
from pyswarm.proto.model.states import FailureAction, NodeState, RestartCondition, TaskState

FILE = """
services:
  tests: {image: r.test/a, depends_on: [db]}
  db: {image: r.test/a, deploy: {update_config: {failure_action: rollback}}}
  quiet: {image: r.test/a, attach: false}
"""


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Project:
    monkeypatch.chdir(tmp_path)
    Path("compose.yaml").write_text(FILE)
    return load_project(ProjectOptions())


def an_exit(key: str, code: int, *, was_stopped: bool = False) -> ContainerExit:
    return ContainerExit(task_id="t", key=key, name=f"{key}-1", code=code, was_stopped=was_stopped)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--exit-code-from tets", "Did you mean tests?"),
        ("--exit-code-from tests db", "does not start tests"),
        ("--exit-code-from db --no-deps tests", "does not start db"),
        ("--exit-code-from tests -d", "--detach cannot be combined"),
        ("--abort-on-container-exit --abort-on-container-failure", "cannot be combined"),
        ("--abort-on-container-exit quiet", "no service is attached"),
        ("--attach db", "compose logs -f"),
    ],
)
def test_a_run_that_cannot_work_is_refused_before_it_connects(pyswarm: Any, words: str, message: str) -> None:
    result = pyswarm.run("compose", "up", *words.split())
    assert result.status != 0
    assert message in result.err


@pytest.mark.parametrize(
    ("named", "options", "expected"),
    [
        ([], {}, {"tests", "db"}),
        (["tests"], {}, {"tests"}),
        (["tests"], {"attach_dependencies": True}, {"tests", "db"}),
        ([], {"no_attach": ["db"]}, {"tests"}),
        ([], {"attach": ["quiet"], "exit_code_from": "tests"}, {"quiet", "tests"}),
    ],
)
def test_which_services_are_attached(project: Project, named: list[str], options: Any, expected: set[str]) -> None:
    assert attached_keys(project, named, ForegroundOptions(**options), no_deps=False) == expected


def test_nothing_is_rolled_back_and_only_the_tests_lose_their_restarts(project: Project) -> None:
    tests, db, _ = parse_project(without_retries(project, "tests")).services
    assert tests.update_config.failure_action is db.update_config.failure_action is FailureAction.CONTINUE
    assert tests.task_template.restart_policy.condition is RestartCondition.NONE
    assert db.task_template == parse_project(project).services[1].task_template


def test_a_steps_success_aborts_only_if_its_status_was_asked_for() -> None:
    for source, code, expected in (("tests", 0, False), ("tests", 1, True), ("step", 0, True)):
        assert aborts(an_exit("step", code), ForegroundOptions(exit_code_from=source), steps=["step"]) is expected


def test_a_failed_replica_fails_the_run_but_one_that_was_stopped_does_not() -> None:
    passed = an_exit("tests", 0)
    assert final_status([passed, an_exit("tests", 2)], passed, "tests") == 2
    assert final_status([passed, an_exit("tests", 143, was_stopped=True)], passed, "tests") == 0


def test_tests_that_exit_with_0_when_they_are_stopped_have_not_passed() -> None:
    with pytest.raises(FailedPrecondition, match="because db-1 exited"):
        final_status([an_exit("tests", 0, was_stopped=True)], an_exit("db", 0), "tests")


@pytest.mark.parametrize(
    ("status", "is_stopped", "codes"),
    [
        (TaskStatus(TaskState.REJECTED), False, [1]),
        (TaskStatus(TaskState.FAILED, node_condition="disk"), False, []),
        (TaskStatus(TaskState.SHUTDOWN, running_at=1), False, []),
        (TaskStatus(TaskState.SHUTDOWN, running_at=1), True, [0]),
        (TaskStatus(TaskState.SHUTDOWN, container_status=ContainerStatus("c")), True, []),
    ],
)
def test_a_task_that_was_moved_or_never_ran_is_no_success(status: TaskStatus, is_stopped: bool, codes: Any) -> None:
    service = replace(a_service("web"), is_stopped=is_stopped)
    tasks = TaskList((replace(a_task(service=service), status=status),), {}, {}, {})
    assert [exit.code for exit in exits_of([Member("web", ServiceRow(service, 0, 1))], tasks)] == codes


def test_wait_gives_up_on_a_container_that_is_lost_with_its_node() -> None:
    service, node = a_service("web"), a_node("n1")
    member = Member("web", ServiceRow(service, 0, 1))
    tasks = TaskList((a_task(service=service, node=node, desired=TaskState.SHUTDOWN),), {}, {}, {})
    assert has_pending_exit(member, replace(tasks, nodes={node.id: node}), {})
    lost = replace(node, status=replace(node.status, state=NodeState.DOWN))
    with pytest.raises(FailedPrecondition, match="no exit status"):
        has_pending_exit(member, replace(tasks, nodes={node.id: lost}), {})
