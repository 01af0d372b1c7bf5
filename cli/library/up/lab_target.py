"""What `up` adds when its context is a lab on this machine."""

import asyncio
from contextlib import suppress

from pyswarm.cli.contexts.labs import lab_of, uplink_status
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import Unavailable


async def announce_lab(settings: Settings) -> None:
    if settings.context is not None and (directory := lab_of(settings)):
        settings.context.announce(", a lab on this machine")
        # Without the uplink no manager answers either, and that error has the remedy.
        with suppress(Unavailable):
            if outage := (await asyncio.to_thread(uplink_status, directory, update_ports=False)).outage:
                settings.context.warn(outage)
