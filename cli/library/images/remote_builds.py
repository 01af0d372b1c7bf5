"""Build and load images through a context: a node does the work, and the cluster stores the images.

In a lab, the selected host does the work as for its own user, and then the cluster stores the images too.
"""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import replace
from typing import Any, BinaryIO

from pyswarm.cli import notices
from pyswarm.cli.client.builds.build import Offered
from pyswarm.cli.client.builds.registry_logins import find_callers_login
from pyswarm.cli.client.builds.remote_build import RemoteBuilder, RemoteBuildResult
from pyswarm.cli.client.control import connect
from pyswarm.cli.library.images.cluster_images import image_offers
from pyswarm.cli.library.projects.building.dockerfile_reads import named_registries
from pyswarm.cli.settings import Settings
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.logins import ANONYMOUS
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2


def with_logins(settings: Settings, request: pb.BuildRequest, inputs: Offered) -> Offered:
    """Offer the user's logins to a lab's host, as to any node that builds for a context."""

    async def find_login(registry: str) -> runtime_pb2.RegistryLogin | None:
        if registry not in named_registries(request):
            return None
        login = await find_callers_login(settings, registry, warn=notices.warn)
        return None if login == ANONYMOUS else to_message(login, runtime_pb2.RegistryLogin)

    return replace(inputs, find_login=find_login)


async def store_in_cluster(settings: Settings, names: Sequence[str]) -> None:
    """Store images of the lab's host in the cluster too, so that services prefer them to a registry's."""
    try:
        async with connect(settings) as client, image_offers(settings, client) as offers:
            for name in names:
                await offers.push(name)
    except SwarmError as error:
        notices.warn(f"the image is on the lab's host, but the cluster has not stored it: {error.message}")


async def build_in_cluster(
    settings: Settings,
    request: pb.BuildRequest,
    inputs: Offered,
    *,
    on_progress: Callable[[pb.BuildOutput], None],
    follow: Callable[[Coroutine[Any, Any, RemoteBuildResult]], Awaitable[RemoteBuildResult]],
) -> RemoteBuildResult:
    """`follow` awaits the build once the connection is open, and may draw its progress meanwhile."""
    settings.announce_context()
    async with connect(settings) as client:
        builder, registries = RemoteBuilder(settings, client), named_registries(request)
        built = await follow(builder.build(request, inputs, on_progress, registries=registries))
    built.result.names[:] = [image.reference.partition("@")[0] for image in built.images]
    return built


async def load_into_cluster(settings: Settings, archive: BinaryIO) -> list[str]:
    """Return the names of the archive's images."""
    settings.announce_context()
    async with connect(settings) as client:
        images = await RemoteBuilder(settings, client).load(archive)
    return [image.reference.partition("@")[0] for image in images]
