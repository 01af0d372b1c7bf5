"""A holder fetches spare copies only while its disk keeps its reserve, and retries ever more slowly."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

import pytest

from pyswarm.proto.errors import NotFound, ResourceExhausted
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import layers_pb2 as pb
from pyswarm.worker.image_peers import distribution


@pytest.fixture
def images(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> distribution.ImageDistribution:
    """A node with 300 of 1,000 bytes free, which has only the image `present`."""

    async def get_config(request: SimpleNamespace) -> None:
        if request.reference != "present":
            raise NotFound("no such image")

    monkeypatch.setattr(distribution.shutil, "disk_usage", lambda _: SimpleNamespace(used=700, free=300))
    monkeypatch.setattr(distribution, "RuntimeStub", lambda _: SimpleNamespace(GetImageConfig=get_config))
    monkeypatch.setattr(distribution, "Fetcher", lambda *_: None)
    settings = SimpleNamespace(images_peers=False, images_upload_mbit=0)
    return distribution.ImageDistribution(NodePaths(tmp_path), settings, runtime=None, listener=None)


async def test_concurrent_spare_copies_together_leave_the_reserve(images: distribution.ImageDistribution) -> None:
    spare = pb.AssignedImage(reference="absent", size_bytes=150)
    async with images.room_for_spare(spare):
        with pytest.raises(ResourceExhausted, match="reserve"):
            await images.room_for_spare(spare).__aenter__()
    for assignment in (spare, pb.AssignedImage(reference="present", size_bytes=900)):
        async with images.room_for_spare(assignment):
            pass


async def test_a_copy_without_room_is_not_fetched_and_its_retries_back_off(
    images: distribution.ImageDistribution, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays, fetched = [], []

    async def sleep(seconds: float) -> None:
        delays.append(seconds)
        if len(delays) == 10:
            raise asyncio.CancelledError

    async def fetch(reference: str) -> None:
        fetched.append(reference)

    monkeypatch.setattr(distribution, "asyncio", SimpleNamespace(sleep=sleep))
    spare = pb.AssignedImage(reference="absent", size_bytes=250)
    with pytest.raises(asyncio.CancelledError):
        await distribution.hold_image(spare, ensure_image=fetch, claim_room=images.room_for_spare, pool=None)
    assert not fetched
    assert delays[0] <= 5 < 150 <= delays[-1] <= 300
