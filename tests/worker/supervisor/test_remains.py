"""What a crash left of a membership is removed: files before the next one begins, tasks when the node leaves."""

from functools import partial
from pathlib import Path
from typing import Any

import pytest

from pyswarm.common.node.node_record import NodeRecord
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.supervisor.membership import Membership
from pyswarm.worker.supervisor.requests import Leave, read


async def ignore_progress(_: str) -> None:
    """Discard progress messages."""


@pytest.fixture
def paths(tmp_path: Path) -> NodePaths:
    """A machine on which pyswarmd was killed while it removed, or made, a membership."""
    paths = NodePaths(tmp_path)
    for folder in (paths.manager / "sealing", paths.certificates, paths.worker):
        folder.mkdir(parents=True)
    return paths


@pytest.mark.parametrize("operation", ["init", "join", "restore"])
async def test_state_from_an_earlier_membership_is_removed_before_a_new_one(paths: NodePaths, operation: str):
    found: list[str] = []

    async def look(*_: Any) -> dict[str, Any]:
        found.extend(path.name for path in paths.state.iterdir())
        raise Unavailable("enough seen")

    # Other tests run managers on the default ports, at other loopback addresses.
    request = read({"op": operation, "listen_addr": "127.255.255.254"})
    with pytest.raises(Unavailable, match="enough seen"):
        await getattr(Membership(paths, look), operation)(request, ignore_progress)
    assert found == []


async def test_a_join_that_fails_after_its_certificate_names_the_node_that_the_managers_keep(
    paths: NodePaths, monkeypatch: pytest.MonkeyPatch
):
    async def enroll(*_: Any) -> dict[str, Any]:
        paths.certificates.with_name("certificates.new").mkdir()
        return {"node_id": "n7", "cluster_id": "c1", "role": "worker", "managers": [{"node_id": "", "addr": "m:2377"}]}

    async def in_vain(*_: Any, remedy: str) -> None:
        raise Unavailable("the agent's first session did not come up", remedy=remedy)

    membership = Membership(paths, enroll)
    monkeypatch.setattr(membership.daemons, "start_and_join", in_vain)
    with pytest.raises(Unavailable) as failed:
        await membership.join(read({"op": "join", "remote": "m:2377"}), ignore_progress)
    assert "pyswarm node rm --force n7" in failed.value.remedy
    assert not paths.node_file.exists()


@pytest.mark.parametrize("left", [True, False])
async def test_a_node_that_leaves_without_its_worker_has_the_tasks_removed(paths: NodePaths, left: bool):
    run: list[str] = []

    async def note(module: str, _: dict[str, Any]) -> dict[str, Any]:
        assert paths.network_file.exists()
        run.append(module)
        raise Unavailable("the runtime does not answer")

    node_file.write(paths.node_file, NodeRecord(node_id="n1", cluster_id="c1", role="worker"))
    if left:
        paths.network_file.touch()
    await Membership(paths, note).leave(Leave(), ignore_progress)
    assert run == (["pyswarm.worker.remains"] if left else [])
    assert not paths.node_file.exists(), "the node leaves in any case"


@pytest.mark.long
@pytest.mark.parametrize("damaged", [b"", b"\0\0\0", b"\xff{", b"[]"])
async def test_a_node_whose_record_is_damaged_can_leave(
    paths: NodePaths, damaged: bytes, monkeypatch: pytest.MonkeyPatch
):
    paths.node_file.write_bytes(damaged)
    membership = Membership(paths)
    started: list[str] = []
    for daemon in membership.daemons.all:
        monkeypatch.setattr(daemon, "start", partial(started.append, daemon.name))
    await membership.resume()
    assert started == ["pyswarm-runtime"], "it removes what containers there are"
    with pytest.raises(FailedPrecondition, match="damaged") as refused:
        await membership.leave(Leave(), ignore_progress)
    assert "pyswarm leave --force" in refused.value.remedy
    assert paths.node_file.exists()
    await membership.leave(Leave(force=True), ignore_progress)
    assert list(paths.state.iterdir()) == []
