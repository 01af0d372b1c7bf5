"""`build` and `image load` through a context: a node does the work, and the cluster stores the images.

In a lab, the selected host does the work as for its own user, and then the cluster stores the images too.
"""

from typing import BinaryIO

import click

from pyswarm.cli.client.builds.remote_build import RemoteBuilder
from pyswarm.cli.client.control import connect
from pyswarm.cli.settings import Settings


async def load_into_cluster(settings: Settings, archive: BinaryIO, *, quiet: bool) -> None:
    settings.announce_context()
    async with connect(settings) as client:
        images = await RemoteBuilder(settings, client).load(archive)
    for image in images if not quiet else ():
        click.echo(f"Loaded image: {image.reference.partition('@')[0]}")
