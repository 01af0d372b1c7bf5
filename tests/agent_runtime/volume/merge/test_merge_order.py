"""When a container's start merges a folder, and whose private copy it carries over. test_merger.py uses a daemon."""

import os
import stat
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.mounts.image_mounts import SUBPATH_FILE, image_mounts_of
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created, MountedImage
from pyswarm.agent_runtime.volume.freeze import FreezeBroken
from pyswarm.agent_runtime.volume.merge import merger
from pyswarm.agent_runtime.volume.merge.files import read_manifest
from pyswarm.agent_runtime.volume.merge.folder import Folder
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


class Node:
    """Images are directories with /site/page. A private copy's upper directory stands in for its overlay."""

    def __init__(self, root: Path) -> None:
        self.root, self.entries = root, {}
        self.parts = MagicMock(host=HostInfo(frozenset(), 0, "", False, containers=str(root)), state=Mock(root=root))
        self.parts.inventory.entry = self.entries.get
        self.parts.inventory.__iter__ = lambda _: iter(self.entries.values())
        self.parts.images.resolve = AsyncMock(side_effect=lambda image: Mock(layers=[root / image]))
        self.parts.volumes = Mock(root=root, directory=lambda name: root / name / "_data")
        self.parts.kept_files.save.return_value = "id"
        self.freezer = MagicMock()
        for image in ("first", "second"):
            write(root / image / "site/page", image)
        (root / "volume").mkdir()

    @property
    def files(self) -> dict[str, str]:
        return {file.name: file.read_text() for file in (self.root / "volume/_data").iterdir()}

    def add(self, *mounts: types.Mount, slot: int = 1, has_ended: bool = False) -> ContainerRecord:
        id = f"task{len(self.entries)}"
        config = pb.ContainerConfig(mounts=mounts, labels={"pyswarm.task": id, "pyswarm.task.name": f"web.{slot}.{id}"})
        images = {"first": MountedImage("id", (str(self.root / "first"),))}
        created = Created(len(self.entries), "", (), {}, mounted_images=images)
        record = ContainerRecord(id, config, created, outcome=ContainerOutcome(0, 1.0) if has_ended else None)
        self.entries[id] = MagicMock(record=record)
        return record

    def add_private_copy(
        self, *, slot: int = 1, has_ended: bool = True, has_started: bool = True, **fields: Any
    ) -> Path:
        fields = {"is_image": True, "source": "first", "target": "/site", "writable": True} | fields
        record = self.add(types.Mount(**fields), slot=slot, has_ended=has_ended)
        (directory,) = map(Path, image_mounts_of(record, self.parts.host))
        write(directory / "upper/site/written", record.id)
        write(directory / "upper/outside", "not in the mount")
        if has_started:
            write(directory / SUBPATH_FILE, "/site")
        return directory

    async def start(self, image: str = "first", since: float = 1, merge_path: str = "site") -> None:
        merged = types.Mount(
            type=types.VOLUME, source="volume", target="/site", merge_image=image, merge_path=merge_path
        )
        record = self.add(merged, types.Mount(type=types.BIND, source="/srv", target="/srv"))
        await merger.FolderMerger(self.parts, self.freezer).merge(record.id, since)


def write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Node:
    def overlay(layers: list[str], directory: Path) -> int:
        return os.open(directory / "upper" if (directory / "upper").exists() else layers[0], os.O_RDONLY)

    monkeypatch.setattr(merger, "image_overlay", overlay)
    monkeypatch.setattr(merger, "read_manifest", lambda image, _path: read_manifest(image, "site"))
    monkeypatch.setattr(merger, "author_on_node", lambda _: (os.getuid(), os.getgid()))
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return Node(tmp_path)


async def test_a_task_of_the_same_or_an_earlier_deploy_changes_nothing(node: Node) -> None:
    await node.start("first", since=1)
    await node.start("second", since=2)
    await node.start("second", since=2)
    await node.start("first", since=1)
    assert (node.files, node.freezer.frozen.call_count) == ({"page": "second"}, 2)


async def test_nothing_is_merged_while_a_writer_cannot_be_frozen(node: Node) -> None:
    node.freezer.frozen.side_effect = FreezeBroken("stopping")
    with pytest.raises(Unavailable, match="is stopping"):
        await node.start()


async def test_the_replicas_private_copy_is_carried_over_once_and_undoes_no_later_deploy(node: Node) -> None:
    await node.start("second", since=2)
    node.add_private_copy()
    await node.start("first", since=1)
    assert node.files == {"page": "second", "written": "task1"}
    (node.root / "volume/_data/written").unlink()
    await node.start("first", since=1)
    assert node.files == {"page": "second"}
    assert Folder(node.root / "volume").read_state().deploys[b""].image == "second"
    node.parts.kept_files.discard_of.assert_called_once_with("task1", "/site")


@pytest.mark.parametrize(
    ("fields", "merge_path"),
    [
        *((each, "site") for each in ({"slot": 2}, {"has_ended": False}, {"has_started": False})),
        *((each, "site") for each in ({"writable": False}, {"target": "/other"})),
        ({}, ""),
    ],
)
async def test_no_other_private_copy_is_carried_over(node: Node, fields: dict[str, Any], merge_path: str) -> None:
    node.add_private_copy()
    node.add_private_copy(**fields)
    await node.start(merge_path=merge_path)
    assert node.files == {"page": "first"} | ({"written": "task0"} if merge_path else {})


async def test_a_private_copy_that_conflicts_with_the_volume_stays_among_the_kept_files(node: Node) -> None:
    await node.start()
    write(node.root / "volume/_data/written", "another replica")
    node.add_private_copy()
    await node.start()
    assert (node.files["written"], node.parts.kept_files.discard_of.called) == ("another replica", False)


async def test_a_private_copy_that_is_removed_during_the_merge_is_left_out(node: Node) -> None:
    directory = node.add_private_copy()
    node.parts.volumes.create.side_effect = lambda *_: (directory / SUBPATH_FILE).unlink()
    await node.start()
    assert node.files == {"page": "first"}


async def test_a_socket_in_a_private_copy_deletes_no_file_of_the_volume(node: Node) -> None:
    os.mknod(node.add_private_copy() / "upper/site/page", stat.S_IFSOCK)
    await node.start()
    assert node.files == {"page": "first", "written": "task0"}
