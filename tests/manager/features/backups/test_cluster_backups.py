"""When the leader backs up the cluster's state."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from lib.managers.backups import NO_HOLDERS
from lib.managers.strict_failures import strict_failures
from lib.monitoring.notifier_cluster import LoopClock
from lib.raft.single_node import SingleNodeConsensus
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster
from lib.util.entropy import SeededEntropy
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.backup.backup_file import new_key
from pyswarm.common.backup.cluster_repository import BackupSource
from pyswarm.common.backup.image_repository import Blobs
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.features.backups import cluster_backup_writer
from pyswarm.manager.features.backups import targets as backup_targets
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.manager.features.backups.loop import TAKEOVER_DELAY_SECONDS, back_up_cluster
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.volumes import BackupStatus, BackupTarget, ManagedVolume


async def test_a_new_volume_is_backed_up_to_every_target_that_is_not_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    uploads: asyncio.Queue[str] = asyncio.Queue()

    async def upload(target: BackupTarget, *_: object, is_manual: bool) -> dict[str, str]:
        assert not is_manual
        uploads.put_nowait(target.id)
        if target.id == "broken":
            raise Unavailable("no route", remedy="Fix it.")
        return {}

    monkeypatch.setattr(cluster_backup_writer, "_upload", upload)
    monkeypatch.setattr(backup_targets, "VOLUME_DELAY_SECONDS", 0.0)
    store, recent = Store(), BackupStatus(SYSTEM_CLOCK.now(), SYSTEM_CLOCK.now())
    writer = Writer(SingleNodeConsensus(store), store, clock=SYSTEM_CLOCK, entropy=SeededEntropy(1))
    await writer.write([Create(a_cluster(version=0))])
    targets = [
        BackupTarget(id=id, is_paused=id == "asleep", cluster_backup=recent) for id in ("asleep", "broken", "ok")
    ]
    await writer.write([Create(target) for target in targets])
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        loop = group.create_task(back_up_cluster(store, writer, SYSTEM_CLOCK, NO_HOLDERS, strict_failures()))
        await asyncio.sleep(0)
        await writer.write([Create(ManagedVolume(id="v", name="data", node_id="n1"))])
        assert {await uploads.get(), await uploads.get()} == {"broken", "ok"}
        _, commits = store.view_and_watch(("target",))
        with commits:
            while not backup_targets.target_named(store.view, "broken").cluster_backup.error:
                await commits.next_batch()
        loop.cancel()
    broken = backup_targets.target_named(store.view, "broken").cluster_backup
    assert (broken.error, broken.succeeded_at) == ("no route\nFix it.", recent.succeeded_at)


@on_a_virtual_clock
async def test_a_bug_about_one_target_spares_the_others_and_is_retried_slowly(monkeypatch: pytest.MonkeyPatch) -> None:
    uploads: list[str] = []

    async def upload(target: BackupTarget, *_: object, is_manual: bool) -> dict[str, str]:
        uploads.append(target.id)
        if target.id == "bad":
            raise KeyError("bug")
        return {}

    monkeypatch.setattr(cluster_backup_writer, "_upload", upload)
    store, clock = Store(), LoopClock()
    writer = Writer(SingleNodeConsensus(store), store, clock=clock, entropy=SeededEntropy(1))
    await writer.write([Create(a_cluster(version=0))])
    recent = BackupStatus(clock.now(), clock.now())
    await writer.write([Create(BackupTarget(id=id, cluster_backup=recent)) for id in ("bad", "ok")])
    failures = LoopFailures("backups", FailureLog(clock))
    loop = asyncio.create_task(back_up_cluster(store, writer, clock, NO_HOLDERS, failures))
    await elapse(100)
    loop.cancel()
    assert sorted(uploads) == ["bad", "bad", "ok"]
    assert [failure.work.id for failure in failures.recent()] == ["bad"]


@on_a_virtual_clock
async def test_the_state_is_backed_up_during_a_long_upload_of_images(monkeypatch: pytest.MonkeyPatch) -> None:
    store, clock = Store(), LoopClock()
    writer = Writer(SingleNodeConsensus(store), store, clock=clock, entropy=SeededEntropy(1))
    await writer.write([Create(a_cluster(version=0))])
    target, image = BackupTarget(id="nas", key=new_key()), ClusterImage("web:1@sha256:1", digest="sha256:1")
    await writer.write([Create(target)])
    versions: list[int] = []
    backups: list[tuple[int, tuple[str, ...], bool]] = []
    stored: Blobs = {}

    async def save(*_: object, **__: object) -> dict[str, str]:
        await elapse(30)
        await writer.write([Create(ManagedVolume(id="v", name="data", node_id="n1"))])
        await elapse(cluster_backup_writer.IMAGES_WAIT_SECONDS * 2)
        stored[image.digest] = ResticSnapshot("blob", "")
        return {}

    async def upload(_: object, source: BackupSource, *, previous: object, **__: object) -> None:
        backups.append((versions[-1], bool(stored), previous is not None))

    async def inline(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)

    images = SimpleNamespace(blobs=AsyncMock(return_value=stored))
    repository = SimpleNamespace(check_owner=AsyncMock(), upload=upload, images=images)
    monkeypatch.setattr(asyncio, "to_thread", inline)
    monkeypatch.setattr(ImageSaver, "save", save)
    monkeypatch.setattr(cluster_backup_writer, "repository_of", lambda *_: repository)
    monkeypatch.setattr(cluster_backup_writer, "needed_images", lambda _: [image])
    monkeypatch.setattr(cluster_backup_writer, "_write_file", lambda *_: versions.append(store.view.version))
    before = store.view.version
    assert not await cluster_backup_writer.back_up_to(
        backup_targets.target_named(store.view, "nas"), store, writer, clock, NO_HOLDERS
    )
    # Only the last one may prune: it would delete the drafts of the upload.
    assert backups == [(before, False, False), (before + 1, False, False), (before + 1, True, True)]
    assert not backup_targets.target_named(store.view, "nas").cluster_backup.error


class SlowTarget:
    """A cluster whose target `nas` has a recent backup. `uploads` counts the volumes in each further one."""

    UPLOAD_SECONDS = 20

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.store, self.clock = Store(), LoopClock()
        self.writer = Writer(SingleNodeConsensus(self.store), self.store, clock=self.clock, entropy=SeededEntropy(1))
        self.recent = BackupStatus(self.clock.now(), self.clock.now())
        self.uploads: list[int] = []
        monkeypatch.setattr(cluster_backup_writer, "_upload", self._upload)

    @property
    def target(self) -> BackupTarget:
        return backup_targets.target_named(self.store.view, "nas")

    async def create(self) -> None:
        await self.writer.write([Create(a_cluster(version=0))])
        await self.writer.write([Create(BackupTarget(id="nas", cluster_backup=self.recent))])

    async def lead_until_mid_upload(self) -> asyncio.Task[None]:
        loop = asyncio.create_task(back_up_cluster(self.store, self.writer, self.clock, NO_HOLDERS, strict_failures()))
        await elapse(TAKEOVER_DELAY_SECONDS + self.UPLOAD_SECONDS / 2)
        return loop

    async def _upload(self, *_: object, is_manual: bool) -> dict[str, str]:
        volumes = self.store.view.count("volume")
        await elapse(self.UPLOAD_SECONDS)
        self.uploads.append(volumes)
        return {}


@on_a_virtual_clock
async def test_a_backup_that_a_change_of_leader_interrupts_is_made_again(monkeypatch: pytest.MonkeyPatch) -> None:
    await (cluster := SlowTarget(monkeypatch)).create()
    (await cluster.lead_until_mid_upload()).cancel()
    loop = await cluster.lead_until_mid_upload()
    assert (cluster.uploads, cluster.target.cluster_backup) == ([], cluster.recent)
    await elapse(600)
    loop.cancel()
    assert cluster.uploads == [0]
    assert cluster.target.cluster_backup.succeeded_at > cluster.recent.succeeded_at


@on_a_virtual_clock
async def test_a_volume_that_is_created_during_a_backup_gets_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    await (cluster := SlowTarget(monkeypatch)).create()
    loop = await cluster.lead_until_mid_upload()
    await cluster.writer.write([Create(ManagedVolume(id="v", name="data", node_id="n1"))])
    await elapse(60)
    loop.cancel()
    assert cluster.uploads == [0, 1]


@on_a_virtual_clock
async def test_a_target_does_not_inherit_the_backup_of_one_that_had_its_name(monkeypatch: pytest.MonkeyPatch) -> None:
    await (cluster := SlowTarget(monkeypatch)).create()
    loop = await cluster.lead_until_mid_upload()
    await cluster.writer.update(lambda snapshot: backup_targets.remove_target(snapshot, "nas"))
    await cluster.writer.write([Create(BackupTarget(id="nas", url="/elsewhere"))])
    await elapse(60)
    loop.cancel()
    assert (cluster.uploads, cluster.target.cluster_backup) == ([0], BackupStatus())
