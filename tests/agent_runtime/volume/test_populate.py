"""Populating a volume from an image survives SIGKILL at each step, and never replaces a user's file."""

import errno
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple
from unittest.mock import Mock

import pytest
from lib.volumes import killed_population
from lib.volumes.pool import job_volume, open_pool

from pyswarm.agent_runtime.volume import populate
from pyswarm.agent_runtime.volume.origin import VolumeOrigin

pytestmark = pytest.mark.kernel

FILES = ("a", "b")


class Driver(NamedTuple):
    """Both take a volume's name. `create` returns its directory, and `populate` acts as a new daemon."""

    create: Callable[[str], Path]
    populate: partial[None]


@pytest.fixture
def image(tmp_path: Path) -> Path:
    (directory := tmp_path / "rootfs/data").mkdir(mode=0o750, parents=True)
    for name in FILES:
        (directory / name).write_text("image")
    os.chown(directory, 70, 70)
    return directory


@pytest.fixture(params=["new", "empty", "mounted", pytest.param("cluster", marks=pytest.mark.long)])
async def driver(request: pytest.FixtureRequest, tmp_path: Path, image: Path) -> AsyncIterator[Driver]:
    kind, links = request.param, tmp_path / "links"

    def create(name: str) -> Path:
        if kind == "cluster":
            (copy / name).mkdir()
            (links / name).symlink_to(copy / name)
            return copy / name
        node.local.create(name, {}, VolumeOrigin("plugin" if kind == "mounted" else ""))
        if kind != "new":
            node.local.directory(name).mkdir()
        return node.local.directory(name)

    async with open_pool(tmp_path) as node:
        if kind == "cluster":
            links.mkdir()
            copy = await node.create(job_volume())
        yield Driver(create, partial(killed_population.populate, kind, node.local.root, tmp_path))


def interrupted_volumes(driver: Driver) -> Iterator[tuple[str, Path]]:
    """Yield the name and directory of one volume for each step at which a process can be killed."""
    command = [sys.executable, "-m", killed_population.__name__, *driver.populate.args]
    tests = Path(killed_population.__file__).parents[2]
    with subprocess.Popen(command, cwd=tests, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as killer:
        for step in count():
            directory = driver.create(name := f"volume{step}")
            print(name, file=killer.stdin, flush=True)
            if (code := int(killer.stdout.readline())) != -signal.SIGKILL:
                assert (code, step > 10) == (0, True)
                return
            yield name, directory


def describe(directory: Path) -> object:
    files = {path.name: path.is_file() and path.read_text() for path in directory.iterdir()}
    return directory.stat().st_uid, directory.stat().st_mode, files


@pytest.mark.long
def test_the_next_start_completes_an_interrupted_copy(driver: Driver, image: Path) -> None:
    for name, directory in interrupted_volumes(driver):
        driver.populate(name)
        assert describe(directory) == describe(image), name


@pytest.mark.long
def test_files_that_were_written_after_the_interruption_are_kept(driver: Driver) -> None:
    for name, directory in interrupted_volumes(driver):
        directory.mkdir(exist_ok=True)
        for file in FILES:
            (directory / file).write_text("user")
        driver.populate(name)
        assert {(directory / file).read_text() for file in FILES} == {"user"}, name


@pytest.mark.parametrize("link", [".new-pyswarm-image", ".complete-pyswarm-image"])
def test_a_symbolic_link_is_not_taken_for_an_interrupted_copy(driver: Driver, image: Path, link: str) -> None:
    (directory := driver.create("data")).mkdir(exist_ok=True)
    (directory / link).symlink_to(image)
    driver.populate("data")
    assert (os.listdir(directory), sorted(os.listdir(image))) == ([link], [*FILES])


def test_without_atomic_renames_an_interrupted_copy_still_replaces_no_file(tmp_path: Path, monkeypatch) -> None:
    complete = populate._complete_copy(tmp_path, "mark")
    complete.mkdir()
    for file in (complete / "written", complete / "missing"):
        file.write_text("image")
    (tmp_path / "written").write_text("program")
    monkeypatch.setattr(populate, "syscall", Mock(side_effect=OSError(errno.EINVAL, "NFS lacks RENAME_NOREPLACE")))
    assert populate.finish_move(tmp_path, "mark")
    assert {file.name: file.read_text() for file in tmp_path.iterdir()} == {"written": "program", "missing": "image"}


def test_a_failed_move_is_not_repeated_without_its_protection(tmp_path: Path, monkeypatch) -> None:
    (populate._complete_copy(tmp_path, "mark") / "file").mkdir(parents=True)
    monkeypatch.setattr(populate, "syscall", Mock(side_effect=OSError(errno.EIO, "broken")))
    with pytest.raises(OSError, match="broken"):
        populate.finish_move(tmp_path, "mark")


def test_a_volume_with_only_a_directory_is_not_empty(tmp_path: Path) -> None:
    (tmp_path / "rows").mkdir()
    assert not populate.needs_populating(tmp_path, "mark")
