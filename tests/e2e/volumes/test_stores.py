"""Backup jobs against SeaweedFS, Azurite and failing directories, with Debian's restic and a recent one."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from pathlib import Path
from subprocess import PIPE

import pytest
from lib.volumes.backup_node import KEY, REPOSITORY, BackupNode, backup_node
from lib.volumes.backup_stores import NEW_RESTIC, ObjectStore, azurite, seaweedfs
from lib.volumes.file_kinds import add_every_kind, metadata
from lib.volumes.pool import job_volume
from msgspec.structs import replace

from pyswarm.common.backup.cluster_repository import BACKUP_FILE, BackupSource, ClusterRepository
from pyswarm.common.restic import commands
from pyswarm.common.restic.failures import RepositoryDamaged, RepositoryLocked, StoreUnreachable, WrongPassword
from pyswarm.common.restic.output import protected_ids
from pyswarm.common.restic.repository import Repository, repository_password
from pyswarm.manager.features.backups.object_stores.listing import list_volume_directories
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, ResourceExhausted

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

CONTENT = os.urandom(3 << 20)


def debian_restic_has_azure() -> bool:
    """Debian builds restic without it from 0.16 on."""
    return "azure." in subprocess.run(["restic", "options"], stdout=PIPE, text=True, check=True).stdout


STORES = [("debian", seaweedfs), ("recent", seaweedfs), ("recent", azurite)]
if debian_restic_has_azure():
    STORES.append(("debian", azurite))
with_each_store = pytest.mark.parametrize(("restic", "store"), STORES, indirect=True)


@pytest.fixture(params=["debian", "recent"])
def restic(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The link that is found as `restic`."""
    assert NEW_RESTIC.exists(), "run tests/lib/volumes/backup_stores.py first, as `make test-all` does"
    (link := tmp_path / "bin/restic").parent.mkdir()
    link.symlink_to(NEW_RESTIC if request.param == "recent" else shutil.which("restic"))
    monkeypatch.setenv("PATH", str(link.parent), prepend=":")
    return link


@pytest.fixture
def store(request: pytest.FixtureRequest, restic: Path, tmp_path: Path) -> Iterator[ObjectStore]:
    program = restic.readlink()
    restic.unlink()
    (tmp_path / "store").mkdir()
    with request.param(tmp_path / "store") as running:
        # Azurite refuses the empty access tier that restic 0.18 sends by default.
        options = ("-o", "azure.access-tier=Hot") if (request.param, program) == (azurite, NEW_RESTIC) else ()
        running.write_restic_wrapper(restic, str(program), *options)
        yield running


@pytest.fixture
async def node(restic: Path, tmp_path: Path) -> AsyncIterator[BackupNode]:
    """Has a cluster volume with one backup, in a directory that has no room for a second of its size."""
    (disk := tmp_path / "disk").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=5m", "tmpfs", disk], check=True)
    try:
        async with backup_node(tmp_path / "node", disk) as node:
            await node.create_target()
            node.data = await node.storage.create(job_volume("db"))
            (node.data / "rows").write_bytes(CONTENT)
            await node.backups.backup(node.job(is_in_pool=True))
            yield node
    finally:
        subprocess.run(["umount", disk], check=True)


@with_each_store
async def test_the_cluster_and_both_drivers_are_restored_from_a_store(store: ObjectStore, tmp_path: Path) -> None:
    url, source = f"{store.url}/prod", BackupSource("cluster-1", "offsite")
    cluster = ClusterRepository(url, key=KEY, credentials=store.credentials)
    with pytest.raises(FailedPrecondition, match="holds no backup of a cluster"):
        await cluster.download(tmp_path / "downloaded")
    await cluster.check_owner(source.cluster_id, may_initialize=True)
    (tmp_path / BACKUP_FILE).write_text("state")
    await cluster.upload(tmp_path, source)

    async with backup_node(tmp_path / "node", url, store.credentials) as node:
        (await node.storage.create(job_volume("db")) / "rows").write_bytes(CONTENT)
        await node.backups.backup(node.job(is_in_pool=True))
        assert (node.restore_with_restic_alone() / "_data/rows").read_bytes() == CONTENT
        await node.backups.backup(node.job())
        assert len((await node.backups.verify(node.job())).volumes[0].backups) == 2
        with pytest.raises(WrongPassword):
            await node.backups.backup(node.job(is_in_pool=True, key="wrong"))
        if url.startswith("s3:"):
            node.credentials["AWS_ACCESS_KEY_ID"] = "reader"
            with pytest.raises(PermissionDenied, match="denied access"):
                await node.backups.backup(node.job(is_in_pool=True))
        assert (await node.fetch_into_pool("c2") / "rows").read_text() == "old"
    assert (await cluster.download(tmp_path / "downloaded"))[1] == source
    assert (tmp_path / "downloaded").read_text() == "state"


@with_each_store
async def test_images_are_saved_to_a_store_read_and_pruned(store: ObjectStore) -> None:
    async def read_layer(diff_id: str) -> AsyncGenerator[bytes]:
        yield diff_id.encode() + CONTENT

    cluster = ClusterRepository(f"{store.url}/prod", key=KEY, credentials=store.credentials)
    await cluster.check_owner("cluster-1", may_initialize=True)
    await cluster.images.prune([])  # its repository does not exist yet
    assert await cluster.images.blobs(may_initialize=True) == {}
    await cluster.images.save_image("sha256:1", b"documents", layers=["sha256:2"], stored=(), read_layer=read_layer)
    layer = (await cluster.images.blobs())["sha256:2"]
    assert b"".join([chunk async for chunk in cluster.images.read(layer)]) == b"sha256:2" + CONTENT
    await cluster.images.prune([])
    assert await cluster.images.blobs() == {}


@with_each_store
async def test_a_store_is_browsed_and_a_backup_in_it_protected(store: ObjectStore, tmp_path: Path) -> None:
    def listed(credentials: dict[str, str]) -> str:
        """In a process of its own, since only the store's namespace can reach it."""
        call = f"list_volume_directories({url!r}, {credentials!r})"
        script = f"from {list_volume_directories.__module__} import *; print({call})"
        done = subprocess.run([*store.enter, sys.executable, "-c", script], capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    url = f"{store.url}/prod"
    async with backup_node(tmp_path / "node", url, store.credentials) as node:
        await node.create_target()
        assert listed(store.credentials) == "[]\n"
        (node.data / "rows").write_bytes(CONTENT)
        await node.backups.backup(node.job(is_live=True))
        assert listed(store.credentials) == "['db-1']\n"
        assert "was denied access" in listed({**store.credentials, store.secret_variable: "d3Jvbmc="})

        restic = node.restic()
        (backup,) = await restic.snapshots()
        files = [(each.path, each.size) async for nodes in restic.list_files(backup.id, "/_data") for each in nodes]
        assert files == [("/_data", 0), ("/_data/rows", len(CONTENT))]
        assert b"".join([chunk async for chunk in restic.read_file(backup.id, "/_data/rows")]) == CONTENT
        await restic.protect(backup)
        snapshots = await restic.all_snapshots()
        assert protected_ids(snapshots) == {backup.id}
        await restic.unprotect(backup, snapshots)
        assert await restic.all_snapshots() == [backup]


@with_each_store
async def test_wrong_credentials_and_a_stopped_store_are_named(
    store: ObjectStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    credentials = {**store.credentials, store.secret_variable: "d3Jvbmc="}
    async with backup_node(tmp_path / "node", f"{store.url}/prod", credentials) as node:
        with pytest.raises(PermissionDenied, match="Check the target's credentials"):
            await node.create_target()
        subprocess.run([*store.enter, "ip", "link", "set", "lo", "down"], check=True)
        monkeypatch.setattr(commands, "PROBE_DELAY_SECONDS", 0)
        monkeypatch.setattr(commands, "READ_CONFIG", replace(commands.READ_CONFIG, timeout_seconds=3))
        with pytest.raises(StoreUnreachable):
            await node.backups.backup(node.job(is_live=True))


async def test_a_backup_keeps_every_kind_of_file(node: BackupNode, restic: Path) -> None:
    (node.data / "file").write_text("rows")
    add_every_kind(node.data)
    os.truncate(node.data / "sparse", 1 << 20)  # restic reads holes
    if restic.readlink() != NEW_RESTIC:
        # 0.14 garbles link targets that are not UTF-8, and skips the extended attributes of links.
        next(filter(Path.is_symlink, node.data.iterdir())).unlink()
        os.removexattr(node.data / "shared/link", "trusted.note", follow_symlinks=False)
    await node.backups.backup(node.job(is_in_pool=True))
    copy = await node.fetch_into_pool("c2")
    assert metadata(copy) == metadata(node.data)
    assert (copy / "hard").samefile(copy / "file")


async def test_a_full_target_keeps_its_backups_and_takes_the_next_that_fits(node: BackupNode) -> None:
    (node.data / "more").write_bytes(os.urandom(len(CONTENT)))
    with pytest.raises(ResourceExhausted, match="no space is left"):
        await node.backups.backup(node.job(is_in_pool=True))
    assert (await node.fetch_into_pool("c2") / "rows").read_bytes() == CONTENT
    (node.data / "more").unlink()
    await node.backups.backup(node.job(is_in_pool=True))


async def test_any_damaged_file_is_named_and_leaves_no_copy(node: BackupNode) -> None:
    repository = node.target / REPOSITORY
    data_pack = max(repository.glob("data/*/*"), key=lambda pack: pack.stat().st_size)
    (index,), (snapshot,) = repository.glob("index/*"), repository.glob("snapshots/*")
    cases = [(data_pack, "flipped"), (data_pack, "cut"), (data_pack, "gone"), (index, "flipped"), (snapshot, "flipped")]
    for file, damage in cases:
        shutil.rmtree(node.storage.directory / "cache")
        content = file.read_bytes()
        file.unlink()
        if damage != "gone":
            file.write_bytes(content[:50] + (b"" if damage == "cut" else bytes([content[50] ^ 1]) + content[51:]))
        with pytest.raises(RepositoryDamaged):
            await node.fetch_into_pool("c2")
        if (file, damage) != (data_pack, "flipped"):  # VERIFY reads a random tenth of the data
            with pytest.raises(RepositoryDamaged):
                await node.backups.verify(node.job(is_in_pool=True))
        assert await node.pool.find_copy(job_volume("db", "c2")) is None
        file.write_bytes(content)
    assert (await node.fetch_into_pool("c2") / "rows").read_bytes() == CONTENT


async def test_a_lock_stops_no_restore_and_is_removed_once_it_is_stale(node: BackupNode) -> None:
    environment = commands.environment(
        Repository(node.url, REPOSITORY, repository_password(KEY, REPOSITORY)), os.environ
    )
    arguments = ["restic", "--no-cache", "backup", "--stdin", "--verbose=2"]
    holder = await asyncio.create_subprocess_exec(*arguments, env=environment, stdin=PIPE, stdout=PIPE)
    try:
        await holder.stdout.readuntil(b"load index")
        with pytest.raises(RepositoryLocked, match="in use"):
            await node.backups.backup(node.job(is_in_pool=True))
        await node.fetch_into_pool("c2")
    finally:
        holder.kill()
        await holder.wait()
    await node.backups.backup(node.job(is_in_pool=True))
    assert not any((node.target / REPOSITORY / "locks").iterdir())
