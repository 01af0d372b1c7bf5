"""The real restic against stores that are dead, full or locked."""

import asyncio
import os
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE

import pytest
from lib.util.private_mounts import private_mounts
from msgspec.structs import replace

from pyswarm.common.restic import client, commands
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.commands import BackupPass
from pyswarm.common.restic.failures import RepositoryLocked, StoreUnreachable
from pyswarm.common.restic.process import run_restic
from pyswarm.common.restic.repository import Repository
from pyswarm.proto.errors import FailedPrecondition, ResourceExhausted, SwarmError

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "test-id", "AWS_SECRET_ACCESS_KEY": "test-secret"}


@pytest.fixture
def silent_store() -> Iterator[tuple[Restic, socket.socket]]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        url = f"s3:http://127.0.0.1:{listener.getsockname()[1]}/bucket"
        yield Restic(Repository(url, "cluster", "password", CREDENTIALS)), listener


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    (disk := tmp_path / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1m", "tmpfs", disk], check=True)
    yield disk
    subprocess.run(["umount", disk], check=True)


def install_fake_restic(folder: Path, monkeypatch: pytest.MonkeyPatch, version: str, script: str) -> None:
    """Put a restic on PATH that has this version, and runs `script` for every other command."""
    program = folder / "restic"
    program.write_text(f'#!/bin/sh\nif [ "$1" = version ]; then echo restic {version}; exit; fi\n{script}\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(folder), prepend=":")


async def test_a_restic_that_would_use_the_wrong_azure_cloud_is_not_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    install_fake_restic(tmp_path, monkeypatch, "0.14.0", f"touch {tmp_path}/ran; echo []")
    credentials = {"AZURE_ACCOUNT_NAME": "shop", "AZURE_ACCOUNT_SAS": "s", "AZURE_ENDPOINT_SUFFIX": "cloud.test"}
    restic = Restic(Repository("azure:box:/", "cluster", "password", credentials))
    for command in (restic.snapshots, restic.init, restic.unlock):
        with pytest.raises(FailedPrecondition, match="ignores AZURE_ENDPOINT_SUFFIX"):
            await command()
    assert not (tmp_path / "ran").exists()


async def test_a_secret_in_an_error_that_is_printed_as_json_is_hidden(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    line = r'{"message_type":"exit_error","code":1,"message":"Fatal: bad token sv=1\u0026sig=hunter2"}'
    install_fake_restic(tmp_path, monkeypatch, "0.18.0", f"printf '%s\\n' '{line}' >&2; exit 1")
    credentials = {"AZURE_ACCOUNT_NAME": "shop", "AZURE_ACCOUNT_SAS": "sv=1&sig=hunter2"}
    with pytest.raises(FailedPrecondition) as raised:
        await Restic(Repository("azure:box:/", "cluster", "password", credentials)).snapshots()
    assert raised.value.message.endswith("status 1: Fatal: bad token ***")


@pytest.mark.long
@pytest.mark.needs("restic")
async def test_a_silent_store_is_given_up(
    silent_store: tuple[Restic, socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "SNAPSHOTS", replace(commands.SNAPSHOTS, timeout_seconds=0.2))
    with pytest.raises(StoreUnreachable, match="does not respond"):
        await silent_store[0].ensure_exists()


@pytest.mark.long
@pytest.mark.needs("restic")
async def test_a_backup_to_a_silent_store_does_not_wait_for_its_own_time_limit(
    silent_store: tuple[Restic, socket.socket], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(commands, "PROBE_DELAY_SECONDS", 0)
    monkeypatch.setattr(commands, "READ_CONFIG", replace(commands.READ_CONFIG, timeout_seconds=0.2))
    (tmp_path / "state").touch()
    with pytest.raises(StoreUnreachable, match="does not respond"):
        await silent_store[0].create_and_save_draft(tmp_path, ["state"])


@pytest.mark.long
@pytest.mark.needs("restic")
async def test_cancellation_ends_restic(silent_store: tuple[Restic, socket.socket]) -> None:
    restic, listener = silent_store
    loop = asyncio.get_running_loop()
    async with asyncio.TaskGroup() as tasks:
        listing = tasks.create_task(restic.snapshots())
        connection, _ = await loop.sock_accept(listener)
        listing.cancel()
    with connection:
        while await loop.sock_recv(connection, 4096):
            pass


@pytest.mark.long
async def test_a_full_target_fails_the_backup(small_disk: Path, tmp_path: Path) -> None:
    restic = Restic(Repository(str(small_disk), "cluster", "password"))
    await restic.ensure_exists()
    (tmp_path / "state").write_bytes(os.urandom(2 << 20))
    with pytest.raises(ResourceExhausted, match="no space is left"):
        await restic.backup(tmp_path, ["state"])


@pytest.mark.long
@pytest.mark.kernel
async def test_a_snapshot_that_cannot_be_removed_is_not_reported_as_removed(tmp_path: Path) -> None:
    restic = Restic(Repository(str(tmp_path), "cluster", "password"))
    await restic.init()
    (tmp_path / "state").touch()
    await restic.save_draft(tmp_path, ["state"], BackupPass.SINGLE)
    snapshots = tmp_path / "cluster/snapshots"
    with private_mounts():
        subprocess.run(["mount", "--bind", "-o", "ro", snapshots, snapshots], check=True)
        with pytest.raises(SwarmError, match="restic forget was denied access"):
            await restic.forget(await restic.all_snapshots(), keep={})


@pytest.mark.long
async def test_a_snapshot_that_expires_during_a_listing_does_not_fail_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    restic = Restic(Repository(str(tmp_path), "cluster", "password"))
    await restic.init()
    (tmp_path / "state").touch()
    backup = await restic.backup(tmp_path, ["state"])
    # restic finds the link's name, and then no file.
    expiring = tmp_path / "cluster/snapshots" / ("a" * 64)
    expiring.symlink_to(tmp_path / "removed")

    async def run_while_it_expires(*arguments):
        result = await run_restic(*arguments)
        expiring.unlink(missing_ok=True)
        return result

    monkeypatch.setattr(client, "run_restic", run_while_it_expires)
    assert await restic.snapshots() == [backup]


@pytest.mark.long
async def test_a_lock_is_respected_until_its_process_is_dead(tmp_path: Path) -> None:
    restic = Restic(Repository(str(tmp_path), "cluster", "password"))
    await restic.init()
    environment = commands.environment(restic.repository, os.environ)
    arguments = ["restic", "--no-cache", "backup", "--stdin", "--verbose=2"]
    holder = await asyncio.create_subprocess_exec(*arguments, env=environment, stdin=PIPE, stdout=PIPE)
    try:
        await holder.stdout.readuntil(b"load index")
        with pytest.raises(RepositoryLocked, match="in use"):
            await restic.prune()
    finally:
        holder.kill()
        await holder.wait()
    await restic.prune()
