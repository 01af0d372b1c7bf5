"""Cluster images in backups: which are saved, what is verified, what counts as complete, and when they expire."""

import os
from collections.abc import AsyncGenerator, AsyncIterator
from pathlib import Path

import pytest
import zstandard
from lib.images.oci_images import digest_of, entry, layer_tar, make_image
from lib.images.peer_nodes import TICKET_KEY, layer_node
from lib.pki.certificates import CertificateMaker
from lib.specs.builders import a_cluster, a_node, a_service, a_service_spec
from lib.util.ports import free_port
from lib.volumes.backup_node import KEY, weaken_key
from msgspec.structs import replace

from pyswarm.common.backup.image_repository import ImageRepository, blobs_of, has_image, unneeded_snapshots
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.pki.image_tickets import make_ticket
from pyswarm.common.restic.client import Restic
from pyswarm.common.restic.output import ResticSnapshot
from pyswarm.common.restic.repository import Repository, repository_password
from pyswarm.manager.core.operations.cluster_images import BuildOrigin, needed_images, push_image
from pyswarm.manager.core.tasks.node_support import cluster_image_ids
from pyswarm.manager.features.backups.image_saver import ImageSaver, verified_layers, verified_tar
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, WrongDigest
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.spec import Companion, ContainerSpec, Mount
from pyswarm.proto.model.states import MountType, Role
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import layers_pb2 as pb


def an_image(name: str, digest: str = "") -> ClusterImage:
    digest = digest or digest_of(name.encode())
    return ClusterImage(f"{name}:1@{digest}", name=f"{name}:1", digest=digest)


def blob(digest: str, *needs: str, state: str = "complete") -> ResticSnapshot:
    return ResticSnapshot(digest, "", (state, f"blob={digest}", *(f"needs={needed}" for needed in needs)))


def backup_of(*digests: str) -> ResticSnapshot:
    return ResticSnapshot("backup", "", ("complete", *(f"needs={digest}" for digest in digests)))


class LayerCall:
    def __init__(self, data: bytes) -> None:
        self._data = data
        self.is_cancelled = False

    async def __aiter__(self) -> AsyncIterator[pb.LayerChunk]:
        yield pb.LayerChunk(data=self._data, is_last=True)

    def cancel(self) -> None:
        self.is_cancelled = True


def test_every_use_of_an_image_needs_it_including_a_rollback() -> None:
    images = {name: an_image(name) for name in ("main", "sidecar", "mounted", "merged", "seed", "previous", "unused")}
    ids = {name: image.id for name, image in images.items()}
    mounts = (
        Mount(MountType.IMAGE, ids["mounted"], "/a"),
        Mount(MountType.VOLUME, "b", "/b", merge_image=ids["merged"]),
        Mount(MountType.VOLUME, "c", "/c", seed_image=ids["seed"]),
    )
    service = a_service()
    template = replace(
        service.spec.task_template,
        container_spec=ContainerSpec(image=ids["main"], mounts=mounts),
        companions=(Companion(name="log", container_spec=ContainerSpec(image=ids["sidecar"])),),
    )
    service = replace(
        service, spec=replace(service.spec, task_template=template), previous_spec=a_service_spec(image=ids["previous"])
    )
    needed = needed_images(Snapshot.of(service, *images.values()))
    assert {image.id for image in needed} == set(ids.values()) - {ids["unused"]}


def test_an_engine_node_gets_no_task_that_names_a_built_image_without_its_digest() -> None:
    built = ClusterImage("shop_web:latest@sha256:1", name="shop_web:latest", built_on="n1")
    pushed = ClusterImage("nginx:1@sha256:2", name="nginx:1")
    assert cluster_image_ids(Snapshot.of(built, pushed)) == {built.id, "shop_web:latest", "shop_web", pushed.id}


@pytest.mark.parametrize(
    ("is_own", "origin", "has_no_registry"), [(False, None, False), (True, None, True), (False, BuildOrigin(), True)]
)
def test_a_push_records_that_an_image_is_in_no_registry(
    is_own: bool, origin: BuildOrigin | None, has_no_registry: bool
) -> None:
    snapshot = Snapshot.of(a_cluster(), a_node("n1"))
    options = {"size_bytes": 1, "node_id": "n1", "now": 0.0, "serving": (), "origin": origin, "is_own": is_own}
    (change,) = push_image(snapshot, "web:1", digest_of(b"web"), **options).changes
    assert change.object.has_no_registry == has_no_registry


def test_an_image_is_saved_only_with_all_its_layers() -> None:
    blobs = blobs_of([blob("a", "base"), blob("b", "base", "top"), blob("base"), blob("top", state="incomplete")])
    assert [has_image(blobs, digest) for digest in ("a", "b", "c")] == [True, False, False]


def test_a_layer_expires_with_the_last_backup_that_needs_it() -> None:
    foreign = ResticSnapshot("made by a user", "")
    snapshots = [blob("old", "base", "1"), blob("new", "base", "2"), *map(blob, ("base", "1", "2")), foreign]

    def expired(*backups: ResticSnapshot) -> list[str]:
        return [snapshot.id for snapshot in unneeded_snapshots(snapshots, backups)]

    assert expired(backup_of("old"), backup_of("new")) == []
    assert expired(backup_of(), backup_of("new")) == ["old", "1"]


@pytest.mark.long
async def test_a_layer_that_expands_greatly_is_passed_on_in_bounded_pieces() -> None:
    tar = bytes(80 << 20)
    sizes = [len(piece) async for piece in verified_tar(LayerCall(zstandard.compress(tar)), digest_of(tar))]
    assert sum(sizes) == len(tar)
    assert max(sizes) <= 33 << 20


@pytest.mark.parametrize("data", [zstandard.compress(b"other"), zstandard.compress(b"layer")[:-2], b"garbage", b""])
async def test_a_wrong_or_truncated_layer_is_refused(data: bytes) -> None:
    call = LayerCall(data)
    with pytest.raises(WrongDigest):
        _ = [piece async for piece in verified_tar(call, digest_of(b"layer"))]
    assert call.is_cancelled


def test_documents_of_another_image_are_refused() -> None:
    image, other = make_image(layer_tar(entry("a", b"a"))), make_image(layer_tar(entry("b", b"b")))
    for manifest, config in ((other, other), (image, other)):
        documents = pb.ImageDocuments(manifest=manifest.manifest, config=config.config)
        with pytest.raises(WrongDigest):
            verified_layers(documents, image.digest)


@pytest.mark.long
@pytest.mark.kernel
@pytest.mark.timeout(240)
async def test_images_from_a_peer_share_their_layers_in_the_target_and_expire(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    folder, maker = tmp_path_factory.mktemp("i"), CertificateMaker()
    url = str(folder / "target")
    repository = ImageRepository(url, key=KEY, credentials={})
    with pytest.raises(FailedPrecondition, match="does not see the backup target"):
        await repository.blobs()
    for path in ("cluster", "images"):
        await Restic(Repository(url, path, repository_password(KEY, path))).init()
        weaken_key(Path(url, path), repository_password(KEY, path))
    for name in ("leader", "holder"):
        maker.issue(NodePaths(folder / name).certificates, name, role=Role.WORKER)
    base = layer_tar(entry("base", os.urandom(3_000_000)))
    old, new = (make_image(base, layer_tar(entry("top", text))) for text in (b"old", b"new"))
    records = [an_image("old", old.digest), an_image("lost"), an_image("new", new.digest)]

    async with layer_node(folder / "holder", "127.0.0.1", free_port()) as holder:
        await holder.load("own/old:1", old)
        await holder.load("own/new:1", new)

        def locate(image: ClusterImage) -> pb.AssignedImage:
            ticket = make_ticket(TICKET_KEY, image.digest, "leader", now=SYSTEM_CLOCK.now())
            return pb.AssignedImage(ticket=ticket, sources=[holder.as_source])

        saver = ImageSaver(NodePaths(folder / "leader"), "leader", locate)
        missing = await saver.save(repository, records)
    assert list(missing) == [records[1].id]
    assert "from holder: image" in missing[records[1].id]
    assert len(list(Path(url, "images/snapshots").iterdir())) == 5
    assert await saver.save(repository, records[::2]) == {}, "a saved image needs no holder"

    async def broken_layer(_: str) -> AsyncGenerator[bytes]:
        yield b"the start"
        raise WrongDigest("broken")

    with pytest.raises(WrongDigest):
        await repository.save_image("image", b"", layers=["layer"], stored=(), read_layer=broken_layer)
    assert len(await repository.blobs()) == 5

    await repository.prune([backup_of(new.digest)])
    blobs = await repository.blobs()
    assert (len(blobs), has_image(blobs, new.digest)) == (3, True)
    assert b"".join([chunk async for chunk in repository.read(blobs[digest_of(base)])]) == base
