"""What the task journal holds after every kind of crash."""

import asyncio
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from lib.specs.builders import a_service, a_task
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType, TaskState
from pyswarm.worker.agent.tasks import journal as module
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal

WEB = a_service("web")

Restart = Callable[[], Journal]


@pytest.fixture
def restart(tmp_path: Path) -> Iterator[Restart]:
    """Open the journal like a new agent. The previous one is killed: its descriptor closes, but it runs no code."""
    journals: list[Journal] = []

    def open_journal() -> Journal:
        if journals:
            os.close(journals.pop()._descriptor())
        journals.append(Journal(tmp_path))
        return journals[0]

    yield open_journal
    journals.pop().close()


def accepted(task_id: str, state: TaskState = TaskState.ASSIGNED) -> AcceptedTask:
    task = a_task(task_id, service=WEB, node="n1", state=TaskState.ASSIGNED)
    return AcceptedTask(task=task, spec=WEB.spec.task_template, status=TaskStatus(state=state))


def moved(to: AcceptedTask, state: TaskState) -> AcceptedTask:
    return replace(to, status=replace(to.status, state=state))


def test_a_reopened_journal_has_the_latest_version_of_each_task(restart: Restart):
    journal = restart()
    first, second = accepted("t1"), accepted("t2")
    journal.write(first)
    journal.write(second)
    running = moved(first, TaskState.RUNNING)
    journal.write(running)
    stopping = replace(running, task=replace(running.task, desired_state=TaskState.SHUTDOWN))
    journal.write(stopping)
    journal.remove("t2")
    assert restart().load() == [stopping]


def test_a_task_that_is_removed_and_accepted_again_starts_afresh(restart: Restart):
    journal = restart()
    journal.write(accepted("t1", TaskState.RUNNING))
    journal.remove("t1")
    journal.write(accepted("t1"))
    assert restart().load() == [accepted("t1")]


def test_a_removed_task_is_erased_from_the_file(tmp_path: Path, restart: Restart):
    """A service's environment may hold a password."""
    container = replace(WEB.spec.task_template.container_spec, env=("PASSWORD=hunter2",))

    def with_password(task_id: str) -> AcceptedTask:
        return replace(accepted(task_id), spec=replace(WEB.spec.task_template, container_spec=container))

    file, journal = tmp_path / "tasks.log", restart()
    first, second, third = (with_password(name) for name in ("t1", "t2", "t3"))
    journal.write(first)
    journal.write(second)
    journal.write(replace(first, task=replace(first.task, desired_state=TaskState.SHUTDOWN)))
    journal.remove("t1")
    assert file.read_bytes().count(b"hunter2") == 1
    journal = restart()
    journal.write(third)
    journal.remove("t2")
    journal = restart()
    assert journal.load() == [third]
    journal.remove("t3")
    assert b"hunter2" not in file.read_bytes()


@pytest.mark.parametrize("lost", [1, 5, 20])
def test_a_line_torn_by_a_power_failure_loses_no_other_line(tmp_path: Path, restart: Restart, lost: int):
    journal = restart()
    task = accepted("t1")
    for state in (TaskState.ASSIGNED, TaskState.READY, TaskState.STARTING):
        journal.write(moved(task, state))
    file = tmp_path / "tasks.log"
    os.truncate(file, file.stat().st_size - lost)
    again = restart()
    # Without its last byte the line is whole: only the newline is missing.
    assert again.load() == [moved(task, TaskState.STARTING if lost == 1 else TaskState.READY)]
    again.write(moved(task, TaskState.RUNNING))
    assert restart().load() == [moved(task, TaskState.RUNNING)]


def test_a_tasks_progress_is_written_without_its_spec(tmp_path: Path, restart: Restart):
    journal = restart()
    journal.write(accepted("t1"))
    file = tmp_path / "tasks.log"
    before = file.stat().st_size
    journal.write(accepted("t1", TaskState.PREPARING))
    assert file.stat().st_size - before < 200


async def test_tasks_that_start_together_share_an_fsync(restart: Restart, monkeypatch: pytest.MonkeyPatch):
    syncs: list[int] = []
    journal = restart()
    have_all_started = threading.Event()

    def sync(descriptor: int) -> None:
        syncs.append(descriptor)
        have_all_started.wait(TIMEOUT_SECONDS)

    async def last() -> None:
        have_all_started.set()

    monkeypatch.setattr(os, "fdatasync" if hasattr(os, "fdatasync") else "fsync", sync)
    await asyncio.gather(*(journal.synced() for _ in range(50)), last())
    assert 1 <= len(syncs) <= 2


async def test_the_file_is_compacted_when_it_is_mostly_garbage(
    tmp_path: Path, restart: Restart, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.setattr(module, "GARBAGE_BYTES_MAX", 20_000)
    journal = restart()
    kept = accepted("kept", TaskState.RUNNING)
    journal.write(kept)
    for number in range(200):
        journal.write(accepted(f"t{number}"))
        journal.remove(f"t{number}")
    assert (tmp_path / "tasks.log").stat().st_size > 20_000
    await journal.synced()
    assert (tmp_path / "tasks.log").stat().st_size < 5_000
    last = accepted("last")
    journal.write(last)
    assert restart().load() == [kept, last]


async def test_a_journal_that_cannot_be_replaced_keeps_appending(
    tmp_path: Path, restart: Restart, monkeypatch: pytest.MonkeyPatch
):
    def refuse(*_: object) -> None:
        raise OSError("refused")

    first, second, third = map(accepted, ("t1", "t2", "t3"))
    restart().write(first)
    with (tmp_path / "tasks.log").open("ab") as file:
        file.write(b'{"id":"torn')
    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", refuse)
        patch.setattr(module, "GARBAGE_BYTES_MAX", 0)
        journal = restart()
        journal.write(second)
        journal.write(accepted("gone"))
        journal.remove("gone")
        await journal.synced()
        journal.write(third)
    assert [path.name for path in tmp_path.iterdir()] == ["tasks.log"]
    assert restart().load() == [first, second, third]


def test_the_journal_of_a_released_version_is_read_whole(tmp_path: Path, restart: Restart):
    """`released/7de8cba` is from a node that ran services, a stack and a job when it lost power."""
    shutil.copy(Path(__file__).with_name("released") / "7de8cba" / "tasks.log", tmp_path)
    held = restart().load()
    running, complete = TaskState.RUNNING, TaskState.COMPLETE
    assert [(each.service_name, each.status.state) for each in held] == [
        ("web_web", running),
        ("keeper", running),
        ("everywhere", running),
        ("web_web", running),
        ("web_web", running),
        ("sums", complete),
        ("sums", complete),
    ]
    assert held[1].spec.container_spec.mounts == (Mount(type=MountType.VOLUME, source="kept", target="/data"),)
    assert restart().load() == held
