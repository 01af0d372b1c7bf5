"""What the managers report about a backup of the cluster agrees with what its target holds. With the real restic."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import zstandard
from lib.images.oci_images import digest_of
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_service
from lib.util.entropy import SeededEntropy
from lib.volumes.backup_node import weaken_key

from pyswarm.common.backup.backup_file import new_key
from pyswarm.common.backup.cluster_repository import BACKUP_FILE, BackupSource, ClusterRepository
from pyswarm.common.concurrency.retry import poll
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.repository import CLUSTER_REFERENCE, Repository, repository_password
from pyswarm.common.rpc.server import serve_unix
from pyswarm.manager.features.backups import images_servicer
from pyswarm.manager.features.backups.cluster_backup_writer import back_up_to
from pyswarm.manager.features.backups.contents_servicer import TargetBackupsServicer
from pyswarm.manager.features.backups.image_saver import ImageSaver
from pyswarm.manager.features.backups.targets import target_named
from pyswarm.manager.features.backups.targets_servicer import BackupTargetsServicer
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, NotFound, Unavailable
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import backup_targets_pb2 as pb
from pyswarm.proto.v1 import layers_pb2, layers_pb2_grpc

pytestmark = [pytest.mark.long, pytest.mark.timeout(240)]

KEY = new_key()
LAYER = b"the only layer"
CONFIG = f'{{"rootfs": {{"diff_ids": ["{digest_of(LAYER)}"]}}}}'.encode()
MANIFEST = f'{{"config": {{"digest": "{digest_of(CONFIG)}"}}}}'.encode()
DOCUMENTS = layers_pb2.ImageDocuments(manifest=MANIFEST, config=CONFIG)
IMAGE = ClusterImage(f"web:1@{digest_of(MANIFEST)}", name="web:1", digest=digest_of(MANIFEST), holders=("leader",))


class Holder(layers_pb2_grpc.LayerExchangeServicer):
    def __init__(self, layer: bytes) -> None:
        self._layer = layer

    async def GetDocuments(self, request: Any, context: Any) -> layers_pb2.ImageDocuments:
        return DOCUMENTS

    async def ReadLayer(self, request: Any, context: Any) -> AsyncIterator[layers_pb2.LayerChunk]:
        yield layers_pb2.LayerChunk(data=zstandard.compress(self._layer), is_last=True)


class Leader:
    def __init__(self, directory: Path) -> None:
        self.store, self.clock, self.url = Store(), FakeClock(1_700_000_000.0), str(directory / "target")
        consensus = SingleNodeConsensus(self.store)
        self.writer = Writer(consensus, self.store, clock=self.clock, entropy=SeededEntropy(1))
        self.images = ImageSaver(NodePaths(directory), "leader", lambda _: layers_pb2.AssignedImage())
        access: Any = {"store": self.store, "writer": self.writer, "consensus": consensus, "clock": self.clock}
        self.targets = BackupTargetsServicer(images=self.images, **access)
        self.recorder = AsyncMock()
        self.contents = TargetBackupsServicer(recorder=self.recorder, **access)
        self.repository = ClusterRepository(self.url, key=KEY, credentials={})

    @property
    def target(self) -> BackupTarget:
        return target_named(self.store.view, "nas")

    async def add_target(self, name: str = "nas", **fields: Any) -> None:
        await self.writer.write([Create(BackupTarget(name, **{"url": self.url, "key": KEY, **fields}))])

    async def deploy_image(self) -> None:
        await self.writer.write([Create(IMAGE), Create(a_service(image=IMAGE.id, version=0))])

    async def back_up(self) -> bool:
        return await back_up_to(self.target, self.store, self.writer, self.clock, self.images) is None

    def backup_files(self) -> list[Path]:
        return sorted(Path(self.url, "cluster/snapshots").iterdir())

    @asynccontextmanager
    async def holding(self, layer: bytes) -> AsyncIterator[None]:
        """Serve the image from the leader's runtime."""
        (socket := self.images.paths.runtime_socket).parent.mkdir(parents=True, exist_ok=True)
        add = layers_pb2_grpc.add_LayerExchangeServicer_to_server
        server = await serve_unix(socket, [lambda server: add(Holder(layer), server)])
        try:
            yield
        finally:
            await server.stop(None)


@pytest.fixture(scope="module")
def empty_target(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("empty")
    for path in ("cluster", "images"):
        asyncio.run(Restic(Repository(str(target), path, repository_password(KEY, path))).init())
        weaken_key(target / path, repository_password(KEY, path))
    return target


@pytest.fixture
async def leader(empty_target: Path, tmp_path_factory: pytest.TempPathFactory) -> Leader:
    leader = Leader(tmp_path_factory.mktemp("l"))  # short, for the socket
    shutil.copytree(empty_target, leader.url)
    await leader.writer.write([Create(a_cluster(version=0))])
    return leader


async def test_a_backup_succeeds_only_once_its_image_is_saved_intact(leader: Leader, tmp_path: Path) -> None:
    await leader.add_target()
    await leader.deploy_image()
    async with leader.holding(b"a damaged layer"):
        assert await leader.back_up(), "the state is saved anyway"
    assert not leader.target.cluster_backup.succeeded_at
    assert f"lacks the image {IMAGE.id}: from the leader: layer" in leader.target.cluster_backup.error

    async with leader.holding(LAYER):
        await leader.back_up()
    assert (leader.target.cluster_backup.succeeded_at, leader.target.cluster_backup.error) == (leader.clock.now(), "")
    backup, _ = await leader.repository.download(tmp_path / "state")
    assert list(backup.needed_digests) == [IMAGE.digest]


async def test_the_state_is_saved_although_the_repository_of_images_is_damaged(leader: Leader) -> None:
    await leader.add_target()
    await leader.deploy_image()
    shutil.rmtree(keys := Path(leader.url, "images/keys"))
    shutil.copytree(Path(leader.url, "cluster/keys"), keys)
    assert await leader.back_up()
    assert len(leader.backup_files()) == 1
    assert "the backup is incomplete" in leader.target.cluster_backup.error


async def test_an_image_counts_as_lost_only_if_every_target_was_read(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(images_servicer, "check_ticket", lambda *_, **__: None)
    monkeypatch.setattr(images_servicer, "current_caller", lambda: SimpleNamespace(node_id="n1"))
    await leader.add_target()
    await leader.deploy_image()
    async with leader.holding(LAYER):
        await leader.back_up()
    servicer = images_servicer.BackedUpImagesServicer(leader.store, leader.clock)
    saved = layers_pb2.ImageRequest(digest=IMAGE.digest, diff_id=digest_of(LAYER))
    other = layers_pb2.ImageRequest(digest=digest_of(b"other"))

    async def is_listed() -> bool:
        (answer,) = await asyncio.gather(servicer.GetDocuments(saved, None), return_exceptions=True)
        return not isinstance(answer, Unavailable)

    with pytest.raises(Unavailable, match="waiting for its list"):
        await servicer.GetDocuments(saved, None)
    async with asyncio.TaskGroup() as group:
        listing = group.create_task(servicer.list_on_demand())
        await poll(is_listed, interval_seconds=0.02)
        listing.cancel()
    with pytest.raises(NotFound, match="no backup has it"):
        await servicer.GetDocuments(other, None)

    await leader.add_target("away", url=f"{leader.url}-unmounted")
    await servicer._list(target_named(leader.store.view, "away"))
    with pytest.raises(Unavailable, match=r"target away: .*does not see"):
        await servicer.GetDocuments(other, None)
    assert await servicer.GetDocuments(saved, None) == DOCUMENTS
    compressed = b"".join([chunk.data async for chunk in servicer.ReadLayer(saved, None)])
    assert zstandard.ZstdDecompressor().decompressobj().decompress(compressed) == LAYER


async def test_a_location_that_another_cluster_has_taken_over_is_not_written(leader: Leader, tmp_path: Path) -> None:
    await leader.add_target()
    (tmp_path / BACKUP_FILE).write_text("state")
    await leader.repository.upload(tmp_path, BackupSource("other", "nas"))
    theirs = leader.backup_files()
    assert not await leader.back_up()
    assert leader.backup_files() == theirs
    assert "another cluster" in leader.target.cluster_backup.error


async def test_a_target_whose_first_backup_fails_is_not_created(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    request = pb.CreateBackupTargetRequest(name="nas", url=leader.url, key=KEY)
    with pytest.raises(FailedPrecondition, match="was not created: failed to write the cluster state"):
        await leader.targets.CreateBackupTarget(request, None)
    assert not leader.store.view.count("target")


async def test_a_target_is_not_resumed_into_the_empty_mount_point_of_its_share(leader: Leader, tmp_path: Path) -> None:
    await leader.add_target(is_paused=True)
    share = Path(leader.url).rename(tmp_path / "share")
    Path(leader.url).mkdir()
    with pytest.raises(FailedPrecondition, match="holds no backup"):
        await leader.targets.ResumeBackupTarget(pb.BackupTargetName(name="nas"), None)
    assert leader.target.is_paused

    share.rename(leader.url)  # fails unless the mount point is still empty
    resumed = await leader.targets.ResumeBackupTarget(pb.BackupTargetName(name="nas"), None)
    assert (resumed.is_paused, len(leader.backup_files())) == (False, 1)


async def test_a_backup_that_expires_while_it_is_being_protected_is_not_reported_as_protected(leader: Leader) -> None:
    await leader.add_target()
    await leader.back_up()
    (expiring,) = leader.backup_files()
    await leader.back_up()
    (newest,) = set(leader.backup_files()) - {expiring}

    async def protect(file: Path) -> pb.ListTargetBackupsResponse:
        selector = pb.BackupSelector(target="nas", volume=CLUSTER_REFERENCE, id=file.name[:8])
        return await leader.contents.ProtectBackup(selector, None)

    assert [item.backup.is_protected for item in (await protect(newest)).backups] == [True]
    leader.recorder.record.side_effect = lambda *_: expiring.unlink()  # between the lookup and the marker
    with pytest.raises(FailedPrecondition, match="expired or was changed"):
        await protect(expiring)
