"""`image push|ls|rm --cluster`: images stored in the cluster itself."""

from collections.abc import Sequence

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_with
from pyswarm.cli.commands.shared import (
    collect_failures,
    echo_list,
)
from pyswarm.cli.library.images.cluster_images import cluster_images_stub, push_to_cluster
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.images.cluster_images import COLUMNS, cluster_image_rows
from pyswarm.cli.view.images.local_images import (
    filter_cluster_images,
)
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import layers_pb2 as pb


def list_cluster_images(settings: Settings, filters: Filters, *, format_: str, quiet: bool, full_digest: bool) -> None:
    request = pb.ListClusterImagesRequest()
    response = run_with(
        connect(settings), lambda client: cluster_images_stub(client.channel).ListClusterImages(request)
    )
    rows = cluster_image_rows(response.images, now=SYSTEM_CLOCK.now(), full_digest=full_digest)
    echo_list(filter_cluster_images(rows, filters), COLUMNS, format_=format_, quiet=quiet)


async def remove_from_cluster(settings: Settings, names: Sequence[str]) -> list[SwarmError]:
    async with connect(settings) as client:

        async def remove(name: str) -> None:
            removed = await cluster_images_stub(client.channel).RemoveClusterImage(
                pb.RemoveClusterImageRequest(name=name)
            )
            for image in removed.images:
                click.echo(f"No longer kept: {image.reference}")

        return await collect_failures(names, remove)


async def push_and_echo(settings: Settings, name: str, *, quiet: bool) -> None:
    def on_kept(holder: str) -> None:
        if not quiet:
            click.echo(f"{holder}: Kept")

    click.echo(await push_to_cluster(settings, name, on_kept))
