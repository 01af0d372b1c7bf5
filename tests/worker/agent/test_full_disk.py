"""A node whose disk is full stays a node: its tasks run on, and a new one is refused with the cause."""

import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from lib.fakes.agent_on_fakes import assigned, running_agent
from lib.util.timeouts import eventually

from pyswarm.proto.model.states import TaskState
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.worker.agent.tasks.journal import Journal
from pyswarm.worker.network.node.addresses import Addresses

pytestmark = pytest.mark.kernel

TOO_MANY = 50
"""More tasks than fit into what is left of a file's last page."""


def refused(write: Callable[[int], object]) -> None:
    """Write until the disk is full."""
    with pytest.raises(OSError, match="No space left"):
        list(map(write, range(1000)))


class Disk:
    def __init__(self, path: Path) -> None:
        self.path = path
        self._filler = path / "somebody's logs"

    def fill(self) -> None:
        with self._filler.open("ab", buffering=0) as file:
            refused(lambda _: file.write(bytes(4096)))

    def free_space(self) -> None:
        self._filler.unlink()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=512k", "small-disk", str(tmp_path)], check=True)
    yield Disk(tmp_path)
    subprocess.run(["umount", "--lazy", str(tmp_path)], check=True)


async def test_running_tasks_continue_and_new_ones_are_rejected_until_there_is_free_space(disk: Disk):
    async with running_agent(disk.path) as node:
        node.agent.assign(assigned("old"))
        await node.until("old", TaskState.RUNNING)
        disk.fill()
        for number in range(TOO_MANY):
            node.agent.assign(assigned(f"t{number}"))
        await node.until(f"t{TOO_MANY - 1}", TaskState.REJECTED)
        assert "No space left on device" in node.agent.statuses()[f"t{TOO_MANY - 1}"].err
        node.runtime.change("old", pb.STOPPED)
        await node.until("old", TaskState.COMPLETE)
        node.agent.assign(assigned("t0", TaskState.SHUTDOWN))
        node.agent.forget("old")
        await eventually(lambda: "old" not in node.agent.statuses())
        disk.free_space()
        node.agent.assign(assigned("new"))
        await node.until("new", TaskState.RUNNING)
    assert "new" in {accepted.task.id for accepted in Journal(disk.path / "tasks").load()}


async def test_an_agent_restarted_on_a_full_disk_resumes_its_tasks(disk: Disk):
    async with running_agent(disk.path) as before:
        before.agent.assign(assigned("t1"))
        await before.until("t1", TaskState.RUNNING)
    disk.fill()
    async with running_agent(disk.path, before.runtime) as after:
        assert after.agent.statuses()["t1"].state is TaskState.RUNNING
        disk.free_space()
        after.agent.assign(assigned("t2"))
        await after.until("t2", TaskState.RUNNING)
    assert [accepted.task.id for accepted in Journal(disk.path / "tasks").load()] == ["t1", "t2"]


def test_a_journal_line_that_did_not_fit_corrupts_no_other(disk: Disk):
    journal = Journal(disk.path)
    disk.fill()
    refused(lambda number: journal.write(assigned(f"t{number}")))
    disk.free_space()
    journal.write(assigned("last"))
    held = [accepted.task.id for accepted in journal.load()]
    assert "last" in held
    assert [accepted.task.id for accepted in Journal(disk.path).load()] == held


def test_addresses_are_allocated_and_released_on_a_full_disk(disk: Disk):
    file = disk.path / "network.json"
    addresses = Addresses(file)
    addresses.assign("t1", "172.30.0.2")
    addresses.assign("t2", "172.30.0.3")
    disk.fill()
    refused(lambda number: addresses.assign(f"u{number}", "172.30.0.4"))
    addresses.release("t1")
    assert "t1" not in addresses.held
    assert Addresses(file).held["t2"] == "172.30.0.3"
