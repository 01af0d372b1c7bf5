"""The usage cache: which containers are reread, and which readings are reused."""

import os
from pathlib import Path

from msgspec.structs import replace

from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.agent_runtime.container.stats.usage_cache import IDLE_REFRESH_COUNT, UsageCache
from pyswarm.agent_runtime.kernel.cgroups.layout import Layout
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.agent_runtime.kernel.cgroups.usage import UsageFiles
from pyswarm.agent_runtime.kernel.process import ProcessId
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


def running(number: int) -> ContainerRecord:
    created = Created(created_at=1.0, image_id="", layers=(), image={})
    return ContainerRecord(f"c{number}", pb.ContainerConfig(), created, process=ProcessId(os.getpid(), 0))


class Node:
    """A cgroup v2 hierarchy made of plain files, in which `count` containers run."""

    def __init__(self, top: Path, count: int) -> None:
        self._parent = top / "p"
        self.records = [running(number) for number in range(count)]
        self.counts = UsageCache(UsageFiles.of(Cgroups(Layout({}, top), "p")))
        for record in self.records:
            self.write(record.id, cpu=1, memory=1000)

    def write(self, name: str, *, cpu: int, memory: int) -> None:
        folder = self._parent / name
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "cpu.stat").write_text(f"usage_usec {cpu}\n")
        (folder / "memory.current").write_text(f"{memory}\n")
        (folder / "io.stat").write_text("")

    async def memory(self) -> dict[str, int]:
        found = await self.counts.read(self.records, self.records)
        return {name: stats.memory_bytes for name, stats in found.items()}


async def test_all_active_containers_are_reread(tmp_path: Path) -> None:
    node = Node(tmp_path, 3 * IDLE_REFRESH_COUNT)
    assert set((await node.memory()).values()) == {1000}
    for record in node.records:
        node.write(record.id, cpu=2, memory=2000)
    assert set((await node.memory()).values()) == {2000}


async def test_idle_containers_are_reread_in_rotation(tmp_path: Path) -> None:
    node = Node(tmp_path, 3 * IDLE_REFRESH_COUNT)
    await node.memory()
    for record in node.records:
        node.write(record.id, cpu=1, memory=500)  # the kernel has taken back some of it
    known = [list((await node.memory()).values()).count(500) for _ in range(3)]
    assert known == [IDLE_REFRESH_COUNT, 2 * IDLE_REFRESH_COUNT, 3 * IDLE_REFRESH_COUNT]


async def test_with_few_containers_nothing_is_stale(tmp_path: Path) -> None:
    node = Node(tmp_path, 3)
    await node.memory()
    node.write("c1", cpu=1, memory=500)
    assert await node.memory() == {"c0": 1000, "c1": 500, "c2": 1000}


async def test_new_limits_show_at_once_and_another_container_of_that_name_has_counts_of_its_own(tmp_path: Path) -> None:
    node = Node(tmp_path, 3 * IDLE_REFRESH_COUNT)
    await node.memory()
    last = node.records[-1]
    node.records[-1] = replace(last, limits=types.Resources(memory_bytes=64 * 1024 * 1024))
    assert (await node.counts.read(node.records, node.records))[last.id].memory_limit_bytes == 64 * 1024 * 1024
    node.records[-1] = running(len(node.records) - 1)
    node.write(last.id, cpu=1, memory=7)
    assert (await node.memory())[last.id] == 7


async def test_a_removed_container_is_forgotten(tmp_path: Path) -> None:
    node = Node(tmp_path, 3 * IDLE_REFRESH_COUNT)
    await node.memory()
    await node.counts.read([], [])
    for record in node.records:
        node.write(record.id, cpu=1, memory=7)
    assert set((await node.memory()).values()) == {7}
