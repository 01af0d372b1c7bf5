"""Which files of a private copy count as written and are kept, with plain directories in place of the overlay."""

import errno
import os
import shutil
import stat
from pathlib import Path

import pytest
from msgspec.structs import replace

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.mounts.image_mounts import SUBPATH_FILE, image_mounts_of
from pyswarm.agent_runtime.container.mounts.written_files import WrittenFileKeeper, written_files
from pyswarm.agent_runtime.container.record import ContainerOutcome, ContainerRecord, Created, MountedImage
from pyswarm.agent_runtime.volume.kept.store import KeptFiles
from pyswarm.proto.errors import FailedPrecondition, ResourceExhausted
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types


def write(root: Path, files: dict[str, str]) -> None:
    """A text that starts with `->` is a link."""
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).symlink_to(text[2:]) if text.startswith("->") else (root / name).write_text(text)


class Task:
    """An ended task that had its image's /site at /app, and a volume at /app/volume."""

    def __init__(self, root: Path) -> None:
        write(root / "layer/site", {"file": "old", "empty": "", "link": "->file"})
        mounts = [
            types.Mount(is_image=True, source="site", target="/app", writable=True),
            types.Mount(type=types.VOLUME, source="data", target="/app/volume"),
        ]
        config = pb.ContainerConfig(mounts=mounts, labels={"pyswarm.task": "t1"})
        created = Created(0.0, "", (), {}, mounted_images={"site": MountedImage("id", (str(root / "layer"),))})
        self.record = ContainerRecord("c1", config, created, started_at=10.0, outcome=ContainerOutcome(0, 70.0))
        self.host = HostInfo(frozenset(), 0, "", False, containers=str(root))
        (self.directory,) = map(Path, image_mounts_of(self.record, self.host))
        write(self.directory, {SUBPATH_FILE: "/site"})
        self.site = self.directory / "upper/site"
        self.site.mkdir(parents=True)
        self.store = KeptFiles(root / "kept", lambda: 0.0)

    def written(self) -> list[str]:
        files = written_files([self.record], self.host)
        assert not files.error
        return list(files.paths)

    async def keep(self, *, is_last_chance: bool = False) -> bool:
        return await WrittenFileKeeper(self.store, self.host).keep(self.record, is_last_chance=is_last_chance)


@pytest.fixture
def task(tmp_path: Path) -> Task:
    return Task(tmp_path)


@pytest.mark.parametrize(
    ("name", "text", "is_written"),
    [
        ("dir/added", "new", True),
        ("file", "new", True),
        ("empty", "new", True),
        ("file", "old", False),
        ("file", "->link", True),
        ("link", "old", True),
        ("link", "->other", True),
        ("link", "->file", False),
        ("code.pyc", "new", False),
        ("volume", "mount point", False),
    ],
)
async def test_only_new_content_is_kept(task: Task, name: str, text: str, is_written: bool) -> None:
    write(task.site, {name: text})
    assert task.written() == [f"/app/{name}"] * is_written
    assert await task.keep() == is_written
    assert [(kept.paths, kept.run_seconds) for kept in task.store.all()] == [((name,), 60)] * is_written


@pytest.mark.kernel
@pytest.mark.parametrize(
    ("name", "attributes", "is_written"),
    [
        ("file", None, True),
        ("never", None, False),
        ("file", ["metacopy"], False),
        ("file", ["metacopy", "redirect"], True),
    ],
    ids=["deleted", "added and deleted", "chmod", "renamed"],
)
async def test_a_change_without_content_of_its_own_leaves_nothing_to_keep(task: Task, name, attributes, is_written):
    os.mknod(task.site / name, stat.S_IFCHR if attributes is None else stat.S_IFREG)
    for attribute in attributes or ():
        os.setxattr(task.site / name, f"trusted.overlay.{attribute}", b"")
    assert task.written() == [f"/app/{name}"] * is_written
    write(task.site, {"added": "new"})
    assert await task.keep()
    assert [kept.paths for kept in task.store.all()] == [("added",)]


async def test_a_mounted_file_is_kept_under_its_name(task: Task) -> None:
    write(task.directory, {SUBPATH_FILE: "/site/file", "upper/site/file": "new"})
    assert await task.keep()
    assert [kept.paths for kept in task.store.all()] == [("file",)]


async def test_files_that_the_user_has_removed_are_not_kept_again(task: Task) -> None:
    write(task.site, {"file": "new"})
    await task.keep()
    task.store.remove(task.store.all()[0].id)
    assert await task.keep()
    assert task.store.all() == []


@pytest.mark.parametrize("fields", [{"outcome": None}, {"started_at": 0.0}])
async def test_a_run_of_unknown_length_counts_as_the_shortest(task: Task, fields: dict[str, object]) -> None:
    write(task.site, {"file": "new"})
    task.record = replace(task.record, **fields)
    await task.keep()
    assert [kept.run_seconds for kept in task.store.all()] == [0]


async def test_nothing_is_kept_of_a_standalone_container_or_a_read_only_mount(task: Task) -> None:
    write(task.site, {"file": "new"})
    task.record.config.labels.clear()
    assert not await task.keep()
    task.record.config.mounts[0].writable = False
    assert task.written() == []


def test_a_container_that_never_started_has_written_nothing(task: Task) -> None:
    shutil.rmtree(task.directory)
    assert task.written() == []


async def test_only_a_full_disk_at_the_last_chance_stops_the_containers_removal(task: Task, monkeypatch) -> None:
    async def keep(error: Exception, *, is_last_chance: bool) -> bool:
        def fail(*_: object, **__: object) -> None:
            raise error

        monkeypatch.setattr(task.store, "link", fail)
        return await task.keep(is_last_chance=is_last_chance)

    write(task.site, {"file": "new"})
    with pytest.raises(ResourceExhausted, match="so it stays"):
        await keep(OSError(errno.ENOSPC, "full"), is_last_chance=True)
    assert not await keep(OSError(errno.ENOSPC, "full"), is_last_chance=False)
    assert not await keep(OSError(errno.EIO, "broken"), is_last_chance=True)
    assert not await keep(FailedPrecondition("nested too deeply"), is_last_chance=True)


@pytest.mark.parametrize(
    ("subpath", "names"), [("/site", ["empty", "file"]), ("/site/file", ["file"]), ("/site/link", []), ("", [])]
)
async def test_the_small_untracked_files_of_a_started_mount_are_kept_once(
    task: Task, tmp_path, monkeypatch, subpath, names
):
    def overlay(layers: list[str], directory: Path) -> int:
        directory.mkdir(exist_ok=True)
        return os.open(layers[0], os.O_RDONLY)

    monkeypatch.setattr("pyswarm.agent_runtime.container.mounts.written_files.image_overlay", overlay)
    write(tmp_path / "layer", {"other": "x", "site/tracked": "x", "site/large": "x" * 2**17})
    untracked = ("other", *(f"site/{name}" for name in ("file", "empty", "link", "large", "missing", "file\0")))
    task.record.created.mounted_images["site"] = MountedImage("id", (str(tmp_path / "layer"),), untracked)
    task.record.config.mounts[0].writable = False
    write(task.site, {"mount point": ""})
    write(task.directory, {SUBPATH_FILE: subpath}) if subpath else (task.directory / SUBPATH_FILE).unlink()
    monkeypatch.setattr("pyswarm.agent_runtime.container.mounts.written_files.log", None)  # no error may be logged
    for expected in (names, []):
        assert not await task.keep()
        assert [list(kept.paths) for kept in task.store.all()] == [expected] * bool(expected)
        for kept in task.store.all():
            task.store.remove(kept.id)


async def test_a_one_off_command_keeps_what_it_wrote_but_not_what_was_shipped(task: Task, tmp_path, monkeypatch):
    def overlay(layers: list[str], directory: Path) -> int:
        directory.mkdir(exist_ok=True)
        return os.open(layers[0], os.O_RDONLY)

    monkeypatch.setattr("pyswarm.agent_runtime.container.mounts.written_files.image_overlay", overlay)
    task.record.created.mounted_images["site"] = MountedImage("id", (str(tmp_path / "layer"),), ("site/file",))
    task.record.config.stdin_once = True
    write(task.site, {"result": "new"})
    assert await task.keep()
    assert [kept.paths for kept in task.store.all()] == [("result",)]
