"""The program of `pyswarm-boot.service`. Its environment comes from /etc/pyswarm/boot.env, if there is one."""

import asyncio
import importlib
import os
import sys

import aiohttp

from pyswarm.common import log
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.timeouts import repair_timeouts
from pyswarm.deploy.boot import files, registries, settings
from pyswarm.deploy.boot.interface import Connect
from pyswarm.deploy.boot.lifecycle import RETRY_SECONDS, Lifecycle, retry_logged
from pyswarm.deploy.boot.machine import Machine
from pyswarm.deploy.boot.node import LocalNode
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.paths import NodePaths

METADATA_URL = "http://169.254.169.254"


async def run(boot_settings: settings.BootSettings) -> None:
    connect: Connect = importlib.import_module(f"pyswarm.deploy.{boot_settings.provider}.node").connect
    flags = {
        "default-addr-pool": boot_settings.address_pool,
        "dispatcher-heartbeat": os.environ.get("PYSWARM_HEARTBEAT"),
    }
    paths = NodePaths.from_environment()
    try:
        registries.configure(boot_settings, paths.registry_logins)
    except (SwarmError, OSError) as error:
        # The machine must still join, and leave on a termination notice.
        log.get_logger(__name__).error("failed to configure the cloud's registries", reason=str(error))
    node = LocalNode(paths, init_flags=[f"--{n}={text}" for n, text in flags.items() if text])
    boot_files = files.BootFiles(files.DIRECTORY)
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=client_tls_context())) as session:
        cloud = connect(boot_settings, session, metadata_url=METADATA_URL)
        identity = await retry_logged(
            cloud.identity, event="failed to read instance metadata", pause_seconds=RETRY_SECONDS
        )
        machine = Machine(boot_settings.role, identity, cloud=cloud, node=node, disk=boot_files, clock=SYSTEM_CLOCK)
        await Lifecycle(machine, cloud, boot_files, boot_settings.wait_seconds).run()


def main() -> None:
    log.configure(component="boot")
    repair_timeouts()
    try:
        asyncio.run(run(settings.parse(settings.FILE.read_bytes())))
    except (SwarmError, OSError) as error:
        sys.exit(f"pyswarm-boot: {error}")


if __name__ == "__main__":
    main()
