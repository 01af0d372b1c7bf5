"""Build one image on this node, and save or push it. remote_builds.py builds through a context."""

from collections.abc import Callable, Sequence
from typing import IO

from pyswarm.cli.client.builds.build import Offered, build_image
from pyswarm.cli.client.local.runtime import connect_runtime
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import build_pb2 as pb


def check_request(request: pb.BuildRequest, *, pushes: bool) -> None:
    if pushes and not request.tags:
        raise InvalidArgument("cannot push an image without a tag", remedy="Add --tag REGISTRY/NAME.")

    uses_host_network = request.network == "host" or request.allows_host_network
    if request.user_namespace and uses_host_network:
        raise InvalidArgument("--userns auto cannot be combined with the host's network", remedy="Remove one of them.")


async def build_on_node(
    settings: Settings,
    request: pb.BuildRequest,
    inputs: Offered,
    on_progress: Callable[[pb.BuildOutput], None],
    archives: Sequence[IO[bytes]],
) -> pb.BuildResult:
    def on_output(output: pb.BuildOutput) -> None:
        if output.exported:
            for archive in archives:
                archive.write(output.exported)
        else:
            on_progress(output)

    return await build_image(settings, request, inputs, on_output)


async def save_built(settings: Settings, result: pb.BuildResult, archive: IO[bytes]) -> None:
    async with connect_runtime(settings) as runtime:
        async for chunk in runtime.save(result.names or [result.image_id]):
            archive.write(chunk)


async def push_built(settings: Settings, names: Sequence[str], on_pushed: Callable[[str], None]) -> str:
    """Return the digest. `on_pushed` receives each NAME@DIGEST."""
    digest = ""
    async with connect_runtime(settings) as runtime:
        for name in names:
            async for step in runtime.push(name, all_tags=False, compression="gzip"):
                digest = step.digest or digest
            on_pushed(f"{name}@{digest}")
    return digest
