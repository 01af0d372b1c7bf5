"""Remove a node's links, routes and rules when its package is removed."""

import shutil

from pyswarm.common.node.settings_file import load_startup_settings
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.network.networks import Networks


async def remove_network(paths: NodePaths) -> None:
    if not paths.network_file.exists():
        return
    # Otherwise the network would be kept for standalone containers, which have exited.
    if paths.own_networks.exists():
        shutil.rmtree(paths.own_networks)
    network = Networks(paths, load_startup_settings(paths, component="uninstall"), DataPath())
    try:
        await network.remove_everything()
    finally:
        await network.close()
