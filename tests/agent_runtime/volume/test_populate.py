"""Populating a volume from an image survives SIGKILL at each step, and never replaces a user's file."""

import os
import signal
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from lib import kill_at_step
from lib.pool import job_volume, open_pool

from pyswarm.agent_runtime.kernel.trees import directory_descriptor
from pyswarm.agent_runtime.pool.mounts import PoolMounts
from pyswarm.agent_runtime.volume.origin import VolumeOrigin
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = pytest.mark.kernel

FILES = ("a", "b")


class Driver(NamedTuple):
    """Both take a volume's name. `create` returns its directory, and `populate` acts as a new daemon."""

    create: Callable[[str], Path]
    populate: Callable[[str], None]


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

    def populate(name: str) -> None:
        local = Volumes(node.local.root, lambda: 0.0)
        local.prepare()
        with directory_descriptor(image.parent) as rootfs:
            if kind == "cluster":
                no_tasks: Any = None
                mount = types.Mount(type=types.VOLUME, source=name, target="/data", volume={"driver": "cluster"})
                mounts = PoolMounts(local, no_tasks, runtime_directory=tmp_path, links=links, dedicated_mount="")
                mounts.populate(mount, rootfs)
            else:
                local.populate(local.directory(name), rootfs, "/data", copy=True)

    async with open_pool(tmp_path) as node:
        if kind == "cluster":
            links.mkdir()
            copy = await node.create(job_volume())
        yield Driver(create, populate)


def interrupted_volumes(driver: Driver) -> Iterator[tuple[str, Path]]:
    """Yield the name and directory of one volume for each step at which a process can be killed."""
    for step in count():
        directory = driver.create(name := f"volume{step}")
        if (pid := os.fork()) == 0:
            try:
                os.environ[kill_at_step.VARIABLE] = str(step)
                kill_at_step.install(only_changes=True)
                signal.raise_signal(signal.SIGUSR2)
                driver.populate(name)
                os._exit(0)
            finally:
                traceback.print_exc()
                os._exit(1)
        if (code := os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])) != -signal.SIGKILL:
            assert (code, step > 10) == (0, True)
            return
        yield name, directory


def describe(directory: Path) -> object:
    files = {path.name: path.is_file() and path.read_text() for path in directory.iterdir()}
    return directory.stat().st_uid, directory.stat().st_mode, files


def test_the_next_start_completes_an_interrupted_copy(driver: Driver, image: Path) -> None:
    for name, directory in interrupted_volumes(driver):
        driver.populate(name)
        assert describe(directory) == describe(image), name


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
