"""Browsing a target, restoring a file and protecting a backup, with real managers, users and restic."""

import asyncio
import json
import os
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.volumes.backup_node import KEY, weaken_key
from msgspec.structs import replace

from pyswarm.common.backup.listed_backup import listed_backup
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.commands import BackupPass
from pyswarm.common.restic.repository import Repository, repository_password
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.model.volumes import Backup, BackupTarget, ClusterVolume, ManagedVolume

pytestmark = [pytest.mark.long, pytest.mark.timeout(300)]

CONTENT = os.urandom(3 << 20)
ODD_NAMES = ["-rf", "a b*", "esc\x1b[2J", "line\nbreak", "..\\up", "日本語"]
RECORDED = {"shop_db": "v1", "shop_wal": "v2", "bank_db": "v3", "shop_host": "v4"}
REMOVED = ["shop_db-v0", "shop_old-v5"]


@dataclass(frozen=True)
class Site:
    """`ids` has the id of each repository's only backup. Those of shop_db and shop_wal were made together."""

    cluster: UserCluster
    directory: Path
    ids: dict[str, str]


async def fill_target(root: Path) -> dict[str, Backup]:
    data = root / "volume/_data"
    (data / "sub/deep").mkdir(parents=True)
    (data / "sub/rows").write_bytes(CONTENT)
    (data / "sub/rows").chmod(0o4750)
    (data / "link").symlink_to("../volume.json")
    for name in ("empty", os.fsdecode(b"bad\xff")):
        (data / name).touch()
    for name in ODD_NAMES:
        (data / name).write_text(name)
    (data.parent / "volume.json").write_text('{"name": "x", "created_at": 1.0, "labels": {}}')
    await Restic(Repository(str(root), "empty", "first")).init()
    weaken_key(root / "empty", "first")
    backups = {}
    for folder in ("cluster", *REMOVED, *(f"{name}-{id}" for name, id in RECORDED.items())):
        path = folder if folder == "cluster" else f"volumes/{folder}"
        shutil.copytree(root / "empty", root / "target" / path)
        weaken_key(root / "target" / path, "first", new_password=repository_password(KEY, path))
        restic = Restic(Repository(str(root / "target"), path, repository_password(KEY, path)))
        (data / "whose").write_text(folder)
        draft = await restic.save_draft(data.parent, ["_data", "volume.json"], BackupPass.SINGLE)
        operation_id = "together" if folder in ("shop_db-v1", "shop_wal-v2") else folder
        snapshot, *_ = await restic.complete(draft, operation_id=operation_id)
        backups[folder] = from_message(listed_backup(snapshot, target="nas", is_protected=False), Backup)
    (root / "target/volumes/lost+found").mkdir()
    (root / "target/volumes/shop_db-failed").mkdir()
    return backups


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    root = tmp_path_factory.mktemp("site")
    with user_cluster(managers=2) as cluster:
        # A backup that is older than its volume's record is of an earlier volume.
        cluster.write(
            *(Create(ManagedVolume(id, name=name, node_id="n1", node_name="w1")) for name, id in RECORDED.items())
        )
        backups = asyncio.run(fill_target(root))
        stored = cluster.snapshot.all(ManagedVolume)
        records = [replace(record, backups=(backups[f"{record.name}-{record.id}"],)) for record in stored]
        cluster.write(Create(BackupTarget("nas", url=str(root / "target"), key=KEY)), *map(Update, records))
        yield Site(cluster, root / "target", {folder: backup.id for folder, backup in backups.items()})


@pytest.fixture(autouse=True)
def _through_a_follower(pyswarm: Any, site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    pyswarm.paths = site.cluster.follower.paths
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


def browse(pyswarm: Any, *words: str, **environment: str) -> list[dict[str, Any]]:
    out = pyswarm.ok("volume", "target", "browse", "--format=json", "nas", *words, **environment)
    return [json.loads(line) for line in out.splitlines()]


def as_user(pyswarm: Any, name: str, *flags: str) -> dict[str, str]:
    return {"PYSWARM_CREDENTIALS": pyswarm.ok("user", "create", name, *flags, "--credentials")}


def audited(pyswarm: Any, user: str) -> list[tuple[str, str, str]]:
    records = map(json.loads, pyswarm.ok("audit", "--user", user, "--format=json").splitlines())
    return [(each["action"], each.get("object", ""), each["result"]) for each in records]


def test_a_target_lists_removed_volumes_and_the_backups_of_each_volume_of_a_name(pyswarm: Any, site: Site) -> None:
    volumes = {(row["Name"], row["VolumeID"], row["Status"]) for row in browse(pyswarm)}
    assert volumes >= {("shop_db", "v1", "exists"), ("shop_db", "v0", "removed"), ("shop_old", "v5", "removed")}
    assert "lost" not in str(volumes)
    assert [row["ID"] for row in browse(pyswarm, "shop_db")] == [site.ids["shop_db-v1"], site.ids["shop_db-v0"]]
    ambiguous = pyswarm.fails("volume", "restore-file", "shop_db", "latest", "whose", "-")
    assert "shop_db-v0 (removed), shop_db-v1\n" in ambiguous
    for volume, id in (("shop_db", site.ids["shop_db-v0"]), ("shop_db-v0", "latest")):
        assert pyswarm.ok("volume", "restore-file", volume, id, "whose", "-") == "shop_db-v0"
    assert "volume target restore TARGET shop_old" in pyswarm.fails("volume", "restore", "shop_old")
    assert "needs a node" in pyswarm.fails("volume", "target", "restore", "nas", "shop_old")
    assert "has no backups of a volume" in pyswarm.fails("volume", "target", "browse", "nas", "../cluster")


def test_file_names_stay_text(pyswarm: Any) -> None:
    paths = {row["Path"] for row in browse(pyswarm, "shop_wal", "latest")}
    assert paths == {*ODD_NAMES, "sub", "link", "empty", "whose", "bad\ufffd"}
    table = pyswarm.ok("volume", "target", "browse", "nas", "shop_wal", "latest")
    assert "\x1b" not in table
    assert len(table.splitlines()) == len(paths) + 1
    rows = browse(pyswarm, "shop_wal", "latest", "/sub/")
    assert [(row["Path"], row["Mode"][0]) for row in rows] == [("sub/deep", "d"), ("sub/rows", "-")]
    assert browse(pyswarm, "shop_wal", "latest", "sub/rows") == rows[1:]
    assert browse(pyswarm, "shop_wal", "latest", "sub/deep") == []
    for name in ODD_NAMES:
        assert "\x1b" not in pyswarm.run("volume", "restore-file", "--", "shop_wal", "latest", name).err
    assert {file.name: file.read_text() for file in Path().iterdir()} == {name: name for name in ODD_NAMES}


def test_a_restored_file_is_private_and_replaces_nothing_unasked(pyswarm: Any) -> None:
    command, file = ("volume", "restore-file", "shop_wal", "latest"), Path("rows")
    assert f"the owner {os.getuid()}:{os.getgid()} and the mode 0750" in pyswarm.run(*command, "sub/rows").err
    assert (file.read_bytes(), file.stat().st_mode & 0o7777) == (CONTENT, 0o600)
    assert "already exists" in pyswarm.fails(*command, "empty", "rows")
    Path("alias").symlink_to("rows")
    assert "not a regular file" in pyswarm.fails(*command, "empty", "alias", "--force")
    for path, error in [
        ("sub", "is a directory"),
        ("link", "is a symbolic link"),
        ("link/x", "has no file"),
        ("../volume.json", "invalid path"),
        (os.fsdecode(b"bad\xff"), "is not UTF-8"),
        ("bad\ufffd", "has no file"),
    ]:
        assert error in pyswarm.fails(*command, path, "rows", "--force")
    assert (sorted(os.listdir()), file.read_bytes()) == (["alias", "rows"], CONTENT)
    pyswarm.ok(*command, "empty", "rows", "--force")
    assert file.read_bytes() == b""


def test_the_advice_for_a_directory_is_a_whole_command_for_the_same_backup(pyswarm: Any, site: Site) -> None:
    id = site.ids["shop_db-v0"]
    error = pyswarm.fails("volume", "restore-file", "shop_db", id, "sub")
    assert f"`pyswarm volume target restore --as NAME nas shop_db {id}`" in error


def test_a_damaged_file_is_an_error_and_leaves_nothing(pyswarm: Any, site: Site) -> None:
    pack = max(site.directory.glob("volumes/shop_old-v5/data/*/*"), key=lambda pack: pack.stat().st_size)
    pack.write_bytes(pack.read_bytes()[: 2 << 20].ljust(pack.stat().st_size, b"\0"))
    assert "is damaged" in pyswarm.fails("volume", "restore-file", "shop_old", "latest", "sub/rows")
    assert os.listdir() == []


def test_protection_covers_the_set_keeps_the_ids_and_is_audited(pyswarm: Any, site: Site) -> None:
    admin, id = as_user(pyswarm, "ann", "--role=admin"), site.ids["shop_db-v1"]
    for command, is_protected in (("protect", True), ("protect", True), ("unprotect", False)):
        assert len(pyswarm.ok("volume", command, "shop_db", id[:6], **admin).splitlines()) == 2
        listed = [(row["ID"], row["Protected"]) for row in browse(pyswarm, "shop_wal")]
        assert listed == [(site.ids["shop_wal-v2"], is_protected)]
        assert ("protected" in pyswarm.ok("volume", "history", "shop_db")) is is_protected
        assert len(list(site.directory.glob("volumes/shop_db-v1/snapshots/*"))) == 1 + is_protected
    assert ("backup.unprotect", f"nas/shop_db/{id}", "ok") in audited(pyswarm, "ann")
    pyswarm.ok("volume", "protect", ":cluster", "latest")
    assert [row["Protected"] for row in browse(pyswarm, ":cluster")] == [True]
    assert "whole cluster" in pyswarm.fails("volume", "restore-file", ":cluster", "latest", "cluster-backup")


def test_a_scoped_operator_reads_only_what_it_could_mount(pyswarm: Any, site: Site) -> None:
    alice, id = as_user(pyswarm, "alice", "--role=operator", "--stack=shop"), site.ids["shop_db-v1"]
    mounts = ("--mount=source=shop_host,target=/a", "--mount=type=bind,source=/etc,target=/b")
    label = "--label=com.docker.stack.namespace=shop"
    pyswarm.ok("service", "create", "-d", "--name=shop_agent", label, *mounts, "localhost:1/agent")
    assert {row["VolumeID"] for row in browse(pyswarm, **alice)} <= {"v1", "v2", "v4"}
    assert [row["ID"] for row in browse(pyswarm, "shop_db", **alice)] == [id]
    assert pyswarm.ok("volume", "restore-file", "shop_db", "latest", "whose", "-", **alice) == "shop_db-v1"
    for volume, backup in [
        ("bank_db", site.ids["bank_db-v3"]),
        ("bank_db-v3", "latest"),
        ("shop_old", "latest"),
        ("shop_db", site.ids["shop_db-v0"]),
        ("shop_host", "latest"),
    ]:
        pyswarm.fails("volume", "restore-file", volume, backup, "whose", **alice)
        pyswarm.fails("volume", "target", "browse", "nas", volume, backup, **alice)
    pyswarm.fails("volume", "target", "browse", "nas", ":cluster", **alice)
    assert "admin" in pyswarm.fails("volume", "unprotect", "shop_db", id, **alice)
    assert "admin" in pyswarm.fails("volume", "target", "restore", "--as=shop_x", "nas", "shop_db", **alice)
    records = audited(pyswarm, "alice")
    assert ("backup-file.read", f"nas/shop_db/{id}/whose", "ok") in records
    assert ("backup-file.read", f"bank_db/{site.ids['bank_db-v3']}", "refused") in records
    assert ("target-volume.list", "nas", "ok") in records


def test_a_viewer_sees_no_files_and_an_operator_none_of_a_removed_volume(pyswarm: Any) -> None:
    viewer, operator = as_user(pyswarm, "vic", "--role=viewer"), as_user(pyswarm, "otto", "--role=operator")
    assert browse(pyswarm, "bank_db", **viewer)
    assert "operator" in pyswarm.fails("volume", "target", "browse", "nas", "bank_db", "latest", **viewer)
    assert "operator" in pyswarm.fails("volume", "restore-file", "bank_db", "latest", "whose", **viewer)
    assert browse(pyswarm, "bank_db", "latest", **operator)
    assert "was removed" in pyswarm.fails("volume", "restore-file", "shop_old", "latest", "whose", **operator)


def test_a_script_removes_a_cluster_volume_with_a_warning_and_no_question(pyswarm: Any, site: Site) -> None:
    site.cluster.write(Create(ManagedVolume("v9", name="orders", cluster=ClusterVolume(copy_id="c1", epoch=1))))
    result = pyswarm.run("volume", "rm", "--cluster", "orders")
    assert (result.status, result.out) == (0, "orders\n")
    assert "permanently deletes its data. It has no backup." in result.err
