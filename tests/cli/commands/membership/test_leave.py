"""`leave` gives up no cluster volume without --force, and with --force nothing stops it."""

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

import pytest
from lib.fakes.supervisor import FakeSupervisor, serving_supervisor

from pyswarm.cli.library.membership import leave
from pyswarm.common.node.node_record import ManagerAddress, NodeRecord, to_json
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import POOL_FILE, NodePaths

MANAGERS = (ManagerAddress(node_id="m1", addr="127.0.0.1:1"),)


@dataclass
class Node:
    """A worker with a volume pool, and the answers of its runtime and its managers."""

    paths: NodePaths
    pyswarmd: FakeSupervisor
    volumes: Sequence[str] | None = ()
    """None if the runtime cannot list them."""
    immovable: Sequence[str] = ()
    drain_failure: str = ""
    steps: list[str] = field(default_factory=list)

    @property
    def has_left(self) -> bool:
        return any(request["op"] == "leave" for request in self.pyswarmd.asked)

    def record(self, role: str, managers: tuple[ManagerAddress, ...] = MANAGERS) -> None:
        record = NodeRecord(node_id="n1", cluster_id="c1", role=role, managers=managers)
        self.paths.node_file.write_text(json.dumps(to_json(record)))

    async def active_pool_volumes(self, paths: NodePaths) -> Sequence[str]:
        if self.volumes is None:
            raise FailedPrecondition("cannot tell whether this node has cluster volumes", remedy="Use --force.")
        return self.volumes

    async def drain(self, *_: Any, **__: Any) -> str:
        self.steps.append("move tasks")
        return self.drain_failure

    async def drain_volumes(self, *_: Any, stops_tasks: bool, **__: Any) -> Sequence[str]:
        self.steps.append("stop tasks and move volumes" if stops_tasks else "move volumes")
        return self.immovable


@pytest.fixture
def node(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    node = Node(pyswarm.paths, FakeSupervisor({"status": [{"ok": True}], "leave": [{"ok": True}]}))
    for name in ("active_pool_volumes", "drain", "drain_volumes"):
        monkeypatch.setattr(leave, name, getattr(node, name))
    for file in (node.paths.runtime / POOL_FILE, node.paths.node_file):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    node.record("worker")
    with serving_supervisor(node.paths.supervisor_socket, node.pyswarmd):
        yield node


@pytest.mark.parametrize("is_on_dedicated_disk", [False, True])
def test_a_node_with_cluster_volumes_stays(pyswarm: Any, node: Node, is_on_dedicated_disk: bool) -> None:
    node.volumes = ["pg"]
    if is_on_dedicated_disk:
        (node.paths.runtime / POOL_FILE).unlink()
        node.paths.runtime_socket.touch()
    assert "it has cluster volumes: pg" in pyswarm.fails("leave")
    assert (node.has_left, node.steps) == (False, [])


@pytest.mark.parametrize("flags", [[], ["--drain"]])
def test_a_node_that_cannot_list_its_cluster_volumes_stays(pyswarm: Any, node: Node, flags: list[str]) -> None:
    node.volumes = None
    assert "cannot tell whether" in pyswarm.fails("leave", *flags)
    assert (node.has_left, node.steps) == (False, [])


def test_a_node_whose_volume_cannot_be_moved_stays(pyswarm: Any, node: Node) -> None:
    node.volumes, node.immovable = ["pg", "redis"], ["pg"]
    assert "it has cluster volumes: pg\n" in pyswarm.fails("leave", "--drain")
    assert not node.has_left


@pytest.mark.parametrize(
    ("volumes", "flags", "steps"),
    [
        ([], "", []),
        (["pg"], "--force", []),
        ([], "--drain", ["move tasks"]),
        (["pg"], "--drain", ["move tasks", "move volumes"]),
        (["pg"], "--drain --drain-timeout 1m", ["move tasks", "stop tasks and move volumes"]),
    ],
)
def test_a_node_leaves_without_a_warning(
    pyswarm: Any, node: Node, volumes: list[str], flags: str, steps: list[str]
) -> None:
    node.volumes = volumes
    result = pyswarm.run("leave", *flags.split())
    assert (result.status, node.has_left, node.steps) == (0, True, steps)
    assert "Warning" not in result.err


def test_a_node_without_a_pool_does_not_need_its_runtime(pyswarm: Any, node: Node) -> None:
    (node.paths.runtime / POOL_FILE).unlink()
    node.volumes = None
    pyswarm.ok("leave", "--drain")
    assert (node.has_left, node.steps) == (True, ["move tasks"])


@pytest.mark.parametrize(
    ("volumes", "warning"),
    [(["pg"], "the cluster loses the volumes pg"), (None, "cannot tell whether"), ([], "drained: no manager answers")],
)
def test_a_forced_leave_says_what_the_drain_left_behind(
    pyswarm: Any, node: Node, volumes: list[str] | None, warning: str
) -> None:
    node.volumes, node.immovable, node.drain_failure = volumes, ["pg"], "no manager answers"
    assert warning in pyswarm.run("leave", "--drain", "--force").err
    assert node.has_left


def test_a_manager_is_drained_only_if_it_may_then_leave(pyswarm: Any, node: Node) -> None:
    node.record("manager")
    pyswarm.run("leave", "--drain")
    assert node.steps == []
    pyswarm.ok("leave", "--drain", "--force")
    assert node.steps == ["move tasks"]


def test_a_node_that_knows_no_manager_is_not_drained(pyswarm: Any, node: Node) -> None:
    node.record("worker", managers=())
    pyswarm.ok("leave", "--drain")
    node.paths.node_file.unlink()
    pyswarm.ok("leave", "--drain")
    assert node.steps == []


def test_only_draining_needs_the_nodes_key(pyswarm: Any, node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leave, "is_closed_to_user", lambda _: True)
    assert "only root can read" in pyswarm.fails("leave", "--drain")
    assert not node.has_left
    pyswarm.ok("leave")


def test_a_timeout_without_a_drain_is_refused(pyswarm: Any, node: Node) -> None:
    assert "requires --drain" in pyswarm.run("leave", "--drain-timeout", "1m").err
    assert not node.has_left
