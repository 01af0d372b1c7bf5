"""An image that changes between a client's listing and its removal is kept. The image store is the real one."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.client import running_engine
from lib.images.oci_images import MadeImage, entry, layer_tar, make_image, oci_layout

from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.agent_runtime.service import RuntimeService
from pyswarm.cli.library.images.pruning import remove_images
from pyswarm.cli.settings import Settings
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.rpc.server import serve_unix
from pyswarm.proto.errors import NotFound
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

OLD, NEW = (make_image(layer_tar(entry(name, b""))) for name in ("old", "new"))
FIRST, SECOND = "lab.test/web:1", "lab.test/web:2"


class Inventory(list[Any]):
    """Has no records, but may report every image as used."""

    is_using = False

    def uses_image(self, image_id: str) -> bool:
        return self.is_using


class Runtime(RuntimeService):
    """Loads the images in `racing` just before its first removal."""

    def __init__(self, paths: NodePaths, store: ImageStore) -> None:
        self.paths = paths
        self.store = self._images = store
        self.inventory = self._inventory = Inventory()
        self.racing: list[tuple[str, MadeImage]] = []

    async def load(self, *named: tuple[str, MadeImage]) -> None:
        async def archive() -> AsyncIterator[bytes]:
            yield oci_layout(*named)

        await self.store.load(archive())

    async def names(self) -> dict[str, list[str]]:
        return {image.id: list(image.references) for image in await self.store.images()}

    async def RemoveImage(self, request: pb.RemoveImageRequest, context: Any) -> pb.RemoveImageResponse:
        while self.racing:
            await self.load(self.racing.pop())
        return await super().RemoveImage(request, context)

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        return pb.ListContainersResponse()

    async def TellEvent(self, request: Any, context: Any) -> pb.TellEventResponse:
        return pb.TellEventResponse()

    def _emit_image_event(self, action: str, actor_id: str, name: str) -> None:
        """Discard events."""


@pytest.fixture
async def runtime(tmp_path_factory: pytest.TempPathFactory, tmp_path: Path) -> AsyncIterator[Runtime]:
    runtime = Runtime(NodePaths(tmp_path_factory.mktemp("node")), ImageStore(tmp_path))
    await runtime.load((FIRST, OLD), (SECOND, OLD))
    socket = runtime.paths.runtime_socket
    socket.parent.mkdir(parents=True, exist_ok=True)
    server = await serve_unix(socket, [lambda s: runtime_pb2_grpc.add_RuntimeServicer_to_server(runtime, s)])
    yield runtime
    await server.stop(None)


@pytest.fixture(params=["cli", "api"])
def client(request: pytest.FixtureRequest) -> str:
    return str(request.param)


async def prune_all(runtime: Runtime, client: str) -> None:
    if client == "cli":
        _, _, failures = await remove_images(Settings(runtime.paths), Filters(), everything=True)
        assert failures == []
    else:
        async with running_engine(runtime.paths) as engine:
            assert (await engine.ask("POST", '/images/prune?filters={"dangling":["false"]}')).status == 200


async def test_prune_deletes_an_image_with_all_its_names(runtime: Runtime, client: str) -> None:
    await prune_all(runtime, client)
    assert await runtime.names() == {}


async def test_prune_keeps_the_image_that_a_tag_has_moved_to(runtime: Runtime, client: str) -> None:
    runtime.racing = [(SECOND, NEW)]
    await prune_all(runtime, client)
    assert (await runtime.names()).get(NEW.id) == [SECOND]


async def test_prune_keeps_a_dangling_image_that_was_just_named(runtime: Runtime, client: str) -> None:
    await runtime.load((FIRST, NEW), (SECOND, NEW))
    runtime.racing = [("lab.test/rescued:1", OLD)]
    await prune_all(runtime, client)
    assert await runtime.names() == {OLD.id: ["lab.test/rescued:1"]}


async def test_prune_keeps_the_names_of_an_image_that_came_into_use(runtime: Runtime, client: str) -> None:
    runtime.inventory.is_using = True
    await prune_all(runtime, client)
    assert await runtime.names() == {OLD.id: [FIRST, SECOND]}


async def test_removal_by_id_keeps_the_image_that_a_tag_has_moved_to(runtime: Runtime) -> None:
    await runtime.store.remove(FIRST, force=False, in_use=lambda _: False)
    await runtime.load((f"{FIRST}@sha256:{'a' * 64}", OLD))
    runtime.racing = [(SECOND, NEW)]
    async with running_engine(runtime.paths) as engine:
        assert (await engine.ask("DELETE", f"/images/{OLD.id}")).status == 409
        assert (await engine.ask("DELETE", f"/images/{OLD.id}")).status == 200
    assert await runtime.names() == {NEW.id: [SECOND]}


async def test_the_store_reports_a_deletion_only_once(runtime: Runtime) -> None:
    in_use = runtime.inventory.uses_image
    assert await runtime.store.remove_unchanged(OLD.id, [SECOND, FIRST], in_use) == ([FIRST, SECOND], [OLD.id])
    with pytest.raises(NotFound):
        await runtime.store.remove_unchanged(OLD.id, [], in_use)
