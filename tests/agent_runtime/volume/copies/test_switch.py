"""Sealing, activating and retiring survive a crash after each step, repetition, and orders that arrive late."""

import os
import shutil
from collections.abc import Callable
from contextlib import nullcontext, suppress
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest

from pyswarm.agent_runtime.volume import volumes as volumes_module
from pyswarm.agent_runtime.volume.copies import jobs, store
from pyswarm.agent_runtime.volume.copies import switch as switch_module
from pyswarm.agent_runtime.volume.copies.store import VolumeCopies
from pyswarm.agent_runtime.volume.copies.switch import Seal, VolumeSwitch
from pyswarm.agent_runtime.volume.origin import VolumeOrigin
from pyswarm.agent_runtime.volume.volumes import Volume, Volumes, write_volume
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob as Job


class Node:
    """Each volume and copy has one file, whose content identifies it."""

    def __init__(self, root: Path) -> None:
        self.volumes = Volumes(root / "volumes", lambda: 1.0)
        self.volumes.prepare()
        self.copies = VolumeCopies(self.volumes, lambda: 1.0)
        self.copies.prepare()
        self.switch = VolumeSwitch(self.volumes, self.copies)

    def add(self, name: str, content: str) -> None:
        folder = self.volumes.root / name if name == "db" else self.copies.path(name)
        (folder / "_data").mkdir(parents=True)
        (folder / "_data/file").write_text(content)
        write_volume(folder, Volume(name, 1.0, {"of": content} if name == "db" else {}))

    def contents(self) -> dict[str, str]:
        files = self.volumes.root.parent.glob("*/[!.]*/_data/file")
        return {file.parent.parent.name: file.read_text() for file in files}


@pytest.fixture
def node(tmp_path: Path) -> Node:
    node = Node(tmp_path)
    node.add("db", "old")
    return node


class Crash(BaseException):
    pass


def survives(step: int, action: Callable[[], None]) -> bool:
    """Run `action` until just after its `step`th change on disk; return whether it finished."""
    steps = count()

    def crashing(call: Callable[..., Any]) -> Callable[..., Any]:
        def wrapper(*arguments: Any, **options: Any) -> Any:
            result = call(*arguments, **options)
            if next(steps) == step:
                raise Crash
            return result

        return wrapper

    with pytest.MonkeyPatch.context() as patch, suppress(Crash):
        patch.setattr(os, "fsync", lambda _: None)
        for name in ("rename", "replace", "unlink", "mkdir", "fsync"):
            patch.setattr(os, name, crashing(getattr(os, name)))
        patch.setattr(volumes_module, "exchange", crashing(vars(volumes_module)["exchange"]))
        action()
        return True
    return False


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "action", "after"),
    [
        ({"db": "old", "c1": "new"}, lambda switch: switch.activate("db", "c1", "c2"), {"db": "new", "c2": "old"}),
        ({"c1": "new"}, lambda switch: switch.activate("db", "c1", "c2"), {"db": "new"}),
        ({"c1": "new"}, lambda switch: switch.activate("db", "c1", ""), {"db": "new"}),
        ({"db": "old"}, lambda switch: switch.retire("db", "c1"), {"c1": "old"}),
        ({"db": "old"}, lambda switch: switch.seal("db", Seal("op", "c1")), {"db": "old"}),
    ],
)
def test_a_step_can_be_repeated_after_a_crash_at_any_point(
    tmp_path: Path, before: dict[str, str], action: Callable[[VolumeSwitch], None], after: dict[str, str]
) -> None:
    for step in count():
        node = Node(tmp_path / str(step))
        for name, content in before.items():
            node.add(name, content)
        has_finished = survives(step, lambda: action(node.switch))  # noqa: B023 - called at once
        assert sorted(node.contents().values()) == sorted(before.values())
        assert "db" in node.contents() or "db" not in before or "db" not in after
        for _ in range(2):
            assert survives(-1, lambda: action(node.switch))  # noqa: B023
            assert node.contents() == after
        if has_finished:
            assert step > 2
            break


def test_a_restored_volume_keeps_its_name_and_labels(node: Node) -> None:
    node.add("c1", "new")
    node.switch.activate("db", "c1", "c2")
    assert [(volume.name, volume.labels) for volume in node.volumes.all()] == [("db", {"of": "old"})]


def test_activation_never_overwrites_a_volume_or_a_copy(node: Node) -> None:
    node.add("c1", "new")
    node.add("c2", "other")
    for replaced_copy_id in ("", "c2"):
        with pytest.raises(AlreadyExists):
            node.switch.activate("db", "c1", replaced_copy_id)
    with pytest.raises(NotFound):
        node.switch.activate("db", "missing", "c3")
    assert node.contents() == {"db": "old", "c1": "new", "c2": "other"}


@pytest.mark.parametrize(("sealed_for", "replaced_copy_id"), [("c1", "c3"), ("", "c1")])
def test_a_late_retire_spares_a_volume_that_has_come_back(node: Node, sealed_for: str, replaced_copy_id: str) -> None:
    node.switch.seal("db", Seal("away", sealed_for))
    node.add("c2", "new")
    node.switch.activate("db", "c2", replaced_copy_id)
    node.switch.retire("db", "c1")
    assert node.contents() == {"db": "new", replaced_copy_id: "old"}
    node.volumes.check_unsealed("db")


async def test_a_repeated_retire_spares_a_newer_volume_after_its_copy_was_discarded(node: Node) -> None:
    node.switch.retire("db", "c1")
    for _ in range(2):
        await node.copies.discard("c1")
    node.add("db", "new")
    node.switch.retire("db", "c1")
    assert node.contents() == {"db": "new"}


def test_an_activation_can_be_undone_by_retiring_into_its_id(node: Node) -> None:
    node.switch.retire("db", "c1")
    node.switch.activate("db", "c1", "")
    node.switch.retire("db", "c1")
    assert node.contents() == {"c1": "old"}


def test_only_its_own_operation_lifts_a_seal(node: Node) -> None:
    node.switch.seal("db", Seal("first", ""))
    node.switch.seal("db", Seal("second", ""))
    node.switch.unseal("db", "first")
    with pytest.raises(FailedPrecondition, match="sealed"):
        node.volumes.unlink("db")
    for name in ("db", "db", "missing"):
        node.switch.unseal(name, "second")
    node.volumes.unlink("db")


def test_only_an_existing_directory_can_be_sealed(node: Node) -> None:
    node.volumes.create("nfs", {}, VolumeOrigin("", {"type": "tmpfs", "device": "tmpfs"}))
    with pytest.raises(NotFound):
        node.switch.seal("missing", Seal("op", ""))
    with pytest.raises(FailedPrecondition, match="mounted file system"):
        node.switch.seal("nfs", Seal("op", ""))


async def test_only_unfinished_copies_are_leftovers(node: Node) -> None:
    node.switch.retire("db", "c1")
    async with node.copies.staging("c2", backup_id="abc") as staging:
        assert node.volumes.leftovers() == [str(staging.scratch.parent)]
        assert await node.copies.find("c2") is None
    assert node.volumes.leftovers() == []
    assert await node.copies.find("c2") == (0, "abc")


def test_a_volume_that_has_vanished_with_its_directory_counts_as_retired(node: Node) -> None:
    shutil.rmtree(node.volumes.root)
    node.switch.retire("db", "c1")
    node.add("db", "new")
    assert not node.switch.needs_retiring("db", "c1")


def test_only_the_latest_retirements_are_remembered(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(switch_module, "RETIRED_MARKS_MIN", 2)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    for number in range(20):
        node.switch.finish_retiring(f"copy{number}")
        # The clock may be wrong: the last marker must survive even if it looks like the oldest.
        os.utime(node.copies.root / "_retired" / f"copy{number}", (0, 2**33 + number))
        assert not node.switch.needs_retiring("db", f"copy{number}")
    assert not node.switch.needs_retiring("db", "copy18")
    assert len(list((node.copies.root / "_retired").iterdir())) <= 5


def test_a_mounted_file_system_is_not_retired(node: Node) -> None:
    node.volumes.create("share", {}, VolumeOrigin(options={"type": "nfs", "device": ":/share"}))
    node.switch.retire("share", "old")
    assert node.volumes.find("share") is not None


def test_a_copy_without_a_record_replaces_no_volume(node: Node) -> None:
    node.add("new", "new")
    (node.copies.path("new") / "volume.json").unlink()
    with pytest.raises(NotFound):
        node.switch.activate("db", "new", "old")
    assert node.contents()["db"] == "old"


@pytest.mark.parametrize(
    ("action", "fields", "contents"),
    [
        (Job.ACTIVATE, {"copy_id": "new", "replaced_copy_id": "kept"}, {"db": "new", "kept": "old"}),
        (Job.RETIRE, {"copy_id": "kept"}, {"new": "new", "kept": "old"}),
    ],
)
async def test_a_job_locks_out_containers_but_its_repetition_does_not(node: Node, action, fields, contents) -> None:
    node.add("new", "new")
    runner = jobs.CopyJobs(node.volumes, node.copies, Mock(), Mock())
    runner._exclusion = MagicMock()
    for _ in range(2):
        await runner.run(Job(action=action, volumes=[{"name": "db", **fields}]))
    assert [name for call in runner._exclusion.without_containers.call_args_list for name in call.args[0]] == ["db"]
    assert node.contents() == contents


@pytest.mark.parametrize(
    ("action", "operation_id", "volumes", "is_valid"),
    [
        (Job.SEAL, "op", [("db", "")], True),
        (Job.SEAL, "../x", [("db", "")], False),
        (Job.SEAL, "op", [("db", "../x")], False),
        (Job.RETIRE, "", [("db", "")], False),
        (Job.RETIRE, "", [("../x", "c1")], False),
        (Job.RETIRE, "", [("db", "c1"), ("db", "c2")], False),
        (Job.RETIRE, "", [("db", "c1"), ("log", "c1")], False),
        (Job.DISCARD, "", [("", "c1"), ("", "c2")], True),
    ],
)
def test_a_job_is_checked_before_a_name_becomes_a_path(action, operation_id: str, volumes, is_valid: bool) -> None:
    entries = [{"name": name, "copy_id": copy_id} for name, copy_id in volumes]
    with nullcontext() if is_valid else pytest.raises(InvalidArgument):
        jobs._validate(Job(action=action, operation_id=operation_id, volumes=entries))


def test_neither_retiring_nor_receiving_replaces_an_existing_copy(node: Node, monkeypatch) -> None:
    node.add("kept", "first")
    node.add("staged", "second")
    node.switch.retire("db", "kept")
    monkeypatch.setattr(store, "syncfs", lambda _: None)
    store._publish(node.copies.path("staged"), node.copies.path("kept"))
    assert node.contents() == {"db": "old", "kept": "first", "staged": "second"}
