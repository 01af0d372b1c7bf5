"""Copy files between this machine and a task on any node, through a manager."""

import sys

from pyswarm.cli.client.relay import connect_relay
from pyswarm.cli.client.tasks.task_files import TaskFiles
from pyswarm.cli.commands.containers.task_streams import run_stream
from pyswarm.cli.library.containers.copying import Copier, Copy
from pyswarm.cli.library.containers.unpack import unpack_untrusted
from pyswarm.cli.settings import Settings


def copy_with_task(settings: Settings, request: Copy, *, container: str = "") -> int:
    """Copy from or to a task on any node. Return the exit status."""

    async def copy_files() -> int:
        if not request.is_download:
            settings.announce_context()
        async with connect_relay(settings, container=container) as relay:
            copier = Copier(
                TaskFiles(relay), request.container, unpack_untrusted, stdin=sys.stdin.buffer, stdout=sys.stdout.buffer
            )
            await copier.copy(request)
        return 0

    return run_stream(copy_files())
