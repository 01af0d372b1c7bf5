"""The leader asks nodes for the `VOLUME`s of an image."""

from unittest.mock import AsyncMock

import pytest
from lib.managers.access_api import AccessApi

from pyswarm.manager.features.volumes.api.stack_volumes import StackVolumesServicer
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.v1 import node_storage_pb2 as pb

NAME, DIGEST = "shop_db:latest", "sha256:" + "1" * 64


@pytest.mark.parametrize(("image", "paths"), [(f"{NAME}@{DIGEST}", ["/data"]), ("registry.test/loaded:1", [])])
async def test_only_a_holder_is_asked_again_until_it_knows_the_images_name(image: str, paths: list[str]) -> None:
    api = await AccessApi.start()
    await api.writer.write([Create(ClusterImage(f"{NAME}@{DIGEST}", name=NAME, digest=DIGEST, holders=("n1",)))])
    answers = [NotFound("no such image"), pb.NodeStorageAnswer(volumes={"paths": ["/data"]}).SerializeToString()]
    access = {"store": api.store, "writer": api.writer, "consensus": api.consensus}
    servicer = StackVolumesServicer(recorder=AsyncMock(), query_node=AsyncMock(side_effect=answers), **access)
    response = await servicer.GetImageVolumes(pb.GetImageVolumesRequest(reference=image), None)
    assert response.volumes.paths == paths


async def test_a_holder_describes_an_image_that_it_knows_by_another_name() -> None:
    async def query_node(_node_id: str, query: bytes) -> bytes:
        nonlocal queries
        queries += 1
        assert queries < 5
        if pb.NodeStorageQuery.FromString(query).image != f"blog_db:latest@{DIGEST}":
            raise NotFound("no such image")
        return pb.NodeStorageAnswer(volumes={"paths": ["/data"]}).SerializeToString()

    api, queries = await AccessApi.start(), 0
    images = (ClusterImage(f"{n}@{DIGEST}", name=n, digest=DIGEST, holders=("n1",)) for n in (NAME, "blog_db:latest"))
    await api.writer.write([Create(image) for image in images])
    access = {"store": api.store, "writer": api.writer, "consensus": api.consensus}
    servicer = StackVolumesServicer(recorder=AsyncMock(), query_node=query_node, **access)
    response = await servicer.GetImageVolumes(pb.GetImageVolumesRequest(reference=f"{NAME}@{DIGEST}"), None)
    assert response.volumes.paths == ["/data"]
