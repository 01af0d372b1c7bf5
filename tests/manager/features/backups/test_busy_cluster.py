"""A cluster that deploys faster than its images are uploaded still gets whole backups. On a virtual clock."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from lib.images.oci_images import digest_of
from lib.managers.strict_failures import strict_failures
from lib.monitoring.notifier_cluster import LoopClock
from lib.raft.single_node import SingleNodeConsensus
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import a_cluster, a_node, a_service, a_service_spec
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.backup.backup_file import new_key
from pyswarm.common.backup.cluster_repository import BackupSource
from pyswarm.common.backup.image_repository import Blobs
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.manager.core.dispatcher.serving.image_watch import ImageWatch
from pyswarm.manager.core.operations.cluster_images import push_image
from pyswarm.manager.features.backups import cluster_backup_writer
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.manager.features.backups.loop import back_up_cluster
from pyswarm.manager.features.backups.targets import remove_target, target_named
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.volumes import BackupStatus, BackupTarget
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1.layers_pb2 import AssignedImage

MINUTE = 60


class FakeTarget:
    """Stands in for both repositories. `backups` has the time and the needed digests of each backup."""

    def __init__(self, clock: LoopClock, upload_seconds: float) -> None:
        self.upload_seconds = upload_seconds
        self.images = self
        self.check_owner = AsyncMock()
        self.stored: Blobs = {}
        self.backups: list[tuple[float, set[str]]] = []
        self._clock = clock

    async def blobs(self, *, may_initialize: bool = False) -> Blobs:
        return dict(self.stored)

    async def upload(self, _: Path, source: BackupSource, *, needs: Sequence[str], **__: object) -> None:
        self.backups.append((self._clock.now(), set(needs)))

    def whole_backup_age_seconds(self) -> float:
        times = [made_at for made_at, needs in self.backups if needs <= self.stored.keys()]
        return self._clock.now() - max(times, default=-float("inf"))


class Leader:
    def __init__(self) -> None:
        self.store, self.clock = Store(), LoopClock()
        self.writer = Writer(SingleNodeConsensus(self.store), self.store, clock=self.clock, entropy=SeededEntropy(1))
        self.saver = ImageSaver(NodePaths(Path("/nonexistent")), "n1", lambda _: AssignedImage())
        self.watch = ImageWatch(store=self.store, writer=self.writer, clock=self.clock, wake=lambda _: None)
        self.watch.images_in_backup = self.saver.in_progress
        self.targets: dict[str, FakeTarget] = {}
        self._builds = count()

    async def add_target(self, name: str, *, upload_seconds: float) -> FakeTarget:
        self.targets[name] = FakeTarget(self.clock, upload_seconds)
        recent = BackupStatus(self.clock.now(), self.clock.now())
        await self.writer.write([Create(BackupTarget(name, url=f"/{name}", key=new_key(), cluster_backup=recent))])
        return self.targets[name]

    def status(self, name: str) -> BackupStatus:
        return target_named(self.store.view, name).cluster_backup

    async def deploy(self, name: str) -> ClusterImage:
        digest = digest_of(str(next(self._builds)).encode())
        options = {"size_bytes": 1, "node_id": "n1", "now": self.clock.now(), "serving": ()}
        await self.writer.update(lambda snapshot: push_image(snapshot, f"{name}:1", digest, **options))
        image = f"{name}:1@{digest}"
        if (service := self.store.view.service(name)) is None:
            await self.writer.write([Create(a_service(name, image=image, version=0))])
        else:
            spec = a_service_spec(name, image=image)
            await self.writer.write([Update(replace(service, spec=spec, previous_spec=service.spec))])
        self.watch.recheck_holders()
        return self.store.view.find(ClusterImage, image)

    async def save_from_holders(self, target: FakeTarget, image: ClusterImage, _: object) -> str:
        await elapse(target.upload_seconds)
        record = self.store.view.find(ClusterImage, image.id)
        if record is None or not record.holders:
            return "no node has it"
        target.stored[image.digest] = ResticSnapshot("blob", "")
        return ""


@asynccontextmanager
async def running_leader(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Leader]:
    async def inline(function: Callable[..., object], *arguments: object) -> object:
        return function(*arguments)

    leader = Leader()
    monkeypatch.setattr(asyncio, "to_thread", inline)
    monkeypatch.setattr(ImageSaver, "_save_from_holders", leader.save_from_holders)
    monkeypatch.setattr(cluster_backup_writer, "repository_of", lambda _, target: leader.targets[target.id])
    monkeypatch.setattr(cluster_backup_writer, "_write_file", lambda *arguments: arguments[-1].close())
    await leader.writer.write([Create(a_cluster(version=0))])
    await leader.writer.write([Create(replace(a_node("n1"), version=0))])
    async with asyncio.TaskGroup() as group:
        backups = back_up_cluster(leader.store, leader.writer, leader.clock, leader.saver, strict_failures())
        tasks = [group.create_task(backups), group.create_task(leader.watch.reconcile_holders())]
        yield leader
        for task in tasks:
            task.cancel()


@pytest.mark.parametrize("upload_seconds", [20, 100], ids=["images expire meanwhile", "longer than five minutes"])
@on_a_virtual_clock
async def test_a_whole_backup_is_never_older_than_two_uploads_and_the_pause_between_them(
    upload_seconds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    services = ("a", "b", "c")
    age_seconds_max = 2 * (2 * len(services) * upload_seconds) + 5 * MINUTE
    async with running_leader(monkeypatch) as leader:
        target = await leader.add_target("nas", upload_seconds=upload_seconds)
        for elapsed_seconds in range(0, 2 * age_seconds_max, 30):
            for name in services:
                await leader.deploy(name)
            await elapse(30)
            assert not leader.status("nas").error
            assert elapsed_seconds < age_seconds_max or target.whole_backup_age_seconds() <= age_seconds_max

        await elapse(age_seconds_max)
        assert target.backups[-1][1] <= target.stored.keys(), "the backups catch up once the deploys pause"
        assert leader.store.view.count("image") == 2 * len(services), "the nodes keep no image for a finished backup"


@on_a_virtual_clock
async def test_a_slow_target_does_not_delay_the_others(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_leader(monkeypatch) as leader:
        await leader.deploy("web")
        await leader.add_target("far", upload_seconds=60 * MINUTE)
        near = await leader.add_target("near", upload_seconds=1)
        await elapse(2 * MINUTE)
        image = await leader.deploy("web")
        await elapse(6 * MINUTE)
        assert image.digest in near.backups[-1][1] <= near.stored.keys()


@on_a_virtual_clock
async def test_the_upload_to_a_removed_target_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_leader(monkeypatch) as leader:
        await leader.deploy("web")
        target = await leader.add_target("far", upload_seconds=60 * MINUTE)
        await elapse(3 * MINUTE)
        await leader.writer.update(lambda snapshot: remove_target(snapshot, "far"))
        before = list(target.backups)
        await elapse(2 * MINUTE)
        assert before == target.backups != []
        assert not leader.saver.in_progress


@on_a_virtual_clock
async def test_a_lost_image_fails_the_backup_unless_only_a_rollback_needs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_leader(monkeypatch) as leader:
        lost = await leader.deploy("web")
        await leader.writer.write([Update(replace(lost, holders=()))])
        target = await leader.add_target("nas", upload_seconds=1)
        await elapse(MINUTE)
        assert f"lacks the image {lost.id}" in leader.status("nas").error

        current = await leader.deploy("web")
        await elapse(6 * MINUTE)
        assert (leader.status("nas").error, target.backups[-1][1]) == ("", {current.digest})

        target.stored[lost.digest] = ResticSnapshot("blob", "")
        await leader.deploy("other")
        await elapse(6 * MINUTE)
        assert lost.digest in target.backups[-1][1], "the only copy is in the target, and must not be pruned"
