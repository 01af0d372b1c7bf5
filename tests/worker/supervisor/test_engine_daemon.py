"""pyswarmd's part of Docker's API, with the real engine: who starts it, and that the socket stays the same file."""

import asyncio
import grp
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

import pytest
from lib.docker_api.client import EngineClient, listening
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.daemon import engine_sockets
from pyswarm.common.daemon.engine_sockets import EngineSettings
from pyswarm.engine import main
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.supervisor import engine_settings, listeners
from pyswarm.worker.supervisor.engine_daemon import EngineDaemon

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
async def paths() -> AsyncIterator[NodePaths]:
    paths = NodePaths(Path(tempfile.mkdtemp(prefix="pyswarm-engine-")))
    paths.root.chmod(0o755)
    paths.run.mkdir(parents=True)
    paths.config_file.parent.mkdir(parents=True)
    yield paths
    await EngineDaemon(paths).end()
    shutil.rmtree(paths.root)


async def reloaded(paths: NodePaths, config: str = "") -> EngineDaemon:
    if config:
        paths.config_file.write_text(f"[docker-api]\n{config}")
    daemon = EngineDaemon(paths)
    await daemon.reload()
    return daemon


async def announced(paths: NodePaths) -> str:
    return (await EngineClient(paths.docker_socket, paths.root).ask("GET", "/_ping")).headers["api-version"]


async def die(daemon: EngineDaemon) -> None:
    """What SIGKILL does to pyswarmd."""
    await daemon.stop_supervising()
    daemon._close(*daemon._sockets)


def identity(paths: NodePaths) -> tuple[int, int]:
    return paths.docker_socket.stat().st_ino, paths.docker_socket.stat().st_mtime_ns


@pytest.mark.long
async def test_the_first_client_starts_the_engine_and_ending_it_removes_its_files(paths: NodePaths) -> None:
    daemon = await reloaded(paths)
    await asyncio.sleep(0)
    assert (daemon.process, daemon.addresses) == (None, [f"unix://{paths.docker_socket}"])
    assert await announced(paths) == "1.52"
    engine = daemon.process
    await daemon.leave_running()
    assert engine is not None
    assert not engine.is_running
    assert list(paths.run.iterdir()) == []


@pytest.mark.long
async def test_the_socket_stays_the_same_file_across_kills_and_restarts(
    paths: NodePaths, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await reloaded(paths)
    before = identity(paths)
    await announced(paths)
    assert first.process is not None
    first.process.signal(signal.SIGKILL)
    with suppress(ChildProcessError):  # its supervisor reaped it first
        os.waitid(os.P_PID, first.process.pid, os.WEXITED | os.WNOWAIT)  # noqa: ASYNC222
    await announced(paths)
    engine = first.process
    assert first.restarts == 1

    await die(first)
    await announced(paths)
    second = await reloaded(paths)
    await announced(paths)
    assert second.process == engine, "it is adopted, with its streams"

    monkeypatch.setattr(engine_sockets, "is_mounted", lambda _: True)
    await second.leave_running()
    await announced(paths)
    third = await reloaded(paths, 'max-version = "1.41"')
    assert await announced(paths) == "1.41"
    assert not engine.is_running
    assert identity(paths) == before
    await third.end()


@pytest.mark.long
async def test_a_setting_disables_the_docker_api(paths: NodePaths) -> None:
    await die(await reloaded(paths))
    daemon = await reloaded(paths, "enabled = false")
    assert (daemon.addresses, list(paths.run.iterdir())) == ([], [])


@pytest.mark.long
async def test_a_port_in_use_and_a_missing_group_are_reported_and_not_fatal(paths: NodePaths) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        daemon = await reloaded(paths, f'listen = "127.0.0.1:{taken.getsockname()[1]}"\ngroup = "no-such-group"')
    assert ["no-such-group" in daemon.problems[0], "already in use" in daemon.problems[1]] == [True, True]
    assert stat.S_IMODE(paths.docker_socket.stat().st_mode) == 0o600
    assert daemon.addresses == [f"unix://{paths.docker_socket}"]
    await daemon.end()


def test_pyswarmds_defaults_match_a_file_without_the_section(paths: NodePaths) -> None:
    assert engine_settings.read_engine_settings(paths, {}) == asdict(EngineSettings())


@as_root
@pytest.mark.parametrize(("is_member", "status"), [(True, 0), (False, 1)])
def test_only_the_group_may_open_the_socket(paths: NodePaths, is_member: bool, status: int) -> None:
    group = grp.getgrnam("daemon")
    code = (
        f"import os, socket; os.setgroups({[group.gr_gid] * is_member}); os.setgid(65534); os.setuid(65534); "
        f"socket.socket(socket.AF_UNIX).connect({str(paths.docker_socket)!r})"
    )
    with listeners.unix_listener(paths.docker_socket):
        listeners.grant_group_access(paths.docker_socket, group.gr_name)
        done = subprocess.run([sys.executable, "-S", "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, "PermissionError" in done.stderr) == (status, not is_member)


def test_an_existing_default_socket_path_is_never_replaced(tmp_path: Path) -> None:
    default_path, ours = tmp_path / "docker.sock", tmp_path / "ours.sock"
    default_path.symlink_to(tmp_path / "theirs")
    listeners.link(default_path, ours)
    listeners.unlink(default_path, ours)
    assert default_path.readlink() == tmp_path / "theirs"
    default_path.unlink()
    listeners.link(default_path, ours)
    assert default_path.readlink() == ours
    listeners.unlink(default_path, ours)
    assert not default_path.is_symlink()


@pytest.mark.kernel
async def test_a_socket_that_a_container_has_mounted_is_found(paths: NodePaths) -> None:
    inside = paths.root / "inside"
    inside.touch()
    with listening(paths.docker_socket):
        assert not engine_sockets.is_mounted(paths.docker_socket)
        script = 'mount --bind "$0" "$1" && echo && exec cat'
        holder = await asyncio.create_subprocess_exec(
            "unshare", "-m", "sh", "-c", script, paths.docker_socket, inside, stdin=-1, stdout=-1
        )
        assert holder.stdout is not None
        await holder.stdout.readline()
        found = engine_sockets.is_mounted(paths.docker_socket)
        await holder.communicate(b"\n")
    assert found


async def test_an_engine_without_clients_ends(paths: NodePaths) -> None:
    with listening(paths.docker_socket) as listener:
        await asyncio.wait_for(main.serve(paths, {"unix": listener}, EngineSettings(), 0.01), TIMEOUT_SECONDS)
