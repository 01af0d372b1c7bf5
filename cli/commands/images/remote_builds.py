"""`build` and `image load` through a context: a node does the work, and the cluster stores the images."""

from typing import BinaryIO

import click

from pyswarm.cli.client.builds.build import Offered
from pyswarm.cli.client.builds.remote_build import RemoteBuilder
from pyswarm.cli.client.control import connect
from pyswarm.cli.library.projects.building.dockerfile_reads import named_registries
from pyswarm.cli.progress.build_display import BuildDisplay
from pyswarm.cli.settings import Settings
from pyswarm.proto.v1 import build_pb2 as pb


async def load_into_cluster(settings: Settings, archive: BinaryIO, *, quiet: bool) -> None:
    settings.announce_context()
    async with connect(settings) as client:
        images = await RemoteBuilder(settings, client).load(archive)
    for image in images if not quiet else ():
        click.echo(f"Loaded image: {image.reference.partition('@')[0]}")


async def build_in_cluster(
    settings: Settings, request: pb.BuildRequest, inputs: Offered, display: BuildDisplay
) -> pb.BuildResult:
    settings.announce_context()
    async with connect(settings) as client:
        builder, registries = RemoteBuilder(settings, client), named_registries(request)
        built = await display.follow(builder.build(request, inputs, display.update, registries=registries))
    if display.mode != "quiet":
        display.echo([f"built on {built.node_name} and stored in the cluster: {i.reference}" for i in built.images])
    built.result.names[:] = [image.reference.partition("@")[0] for image in built.images]
    return built.result
