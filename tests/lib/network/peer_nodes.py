"""Namespace nodes on one switch, and their views of each other, for tests of the data path between them."""

import asyncio
import subprocess
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, TypeVar

from lib.network.machine import Machine, await_carrier, await_local_address

from pyswarm.proto.model.network_views import LocalNodeInfo, NetworkSettings, NetworkViewUpdate, Peer
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.rtnetlink import RtnetlinkSocket
from pyswarm.worker.network.model.views import NetworkUpdate, Views, apply_updates

T = TypeVar("T")

PORT = 4789


def peer(number: int, **others: Any) -> Peer:
    return Peer(**{"number": number, "hostname": f"n{number}", "address": f"10.9.0.{number}", "mtu": 1500} | others)


def full_update(own: int, *peers: Peer, port: int = PORT, **settings: Any) -> NetworkUpdate:
    """Return the complete update that node `own` receives for one network with these peers."""
    network = NetworkViewUpdate("net", NetworkSettings(name="net", subnet="10.0.16.0/20", **settings), peers=peers)
    return NetworkUpdate(is_complete=True, place=LocalNodeInfo(own, port, is_entry=True), networks=(network,))


def views_of(own: int, *peers: Peer, **settings: Any) -> Views:
    return apply_updates(Views(), [full_update(own, *peers, **settings)])[0]


class Node(Machine):
    """A machine with an event loop that runs while it is asked to."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.loop = asyncio.new_event_loop()

    def do(self, work: Coroutine[Any, Any, T]) -> T:
        return self.run(lambda: self.loop.run_until_complete(work))

    def batch(self, *lines: str) -> None:
        """Have one `ip` do all of it."""
        self.run(lambda: subprocess.run(["ip", "-batch", "-"], input="\n".join(lines), text=True, check=True))


@contextmanager
def nodes_on_a_switch(folder: Path, count: int) -> Iterator[list[Node]]:
    """Yield the switch and then nodes 1, 2...: each has 10.9.0.N and fd09::N on its link `uplink`, at `portN`."""
    made = [Node(folder / f"node{number}") for number in range(count + 1)]
    with ExitStack() as stack:
        for node in made:
            stack.callback(node.loop.close)
            stack.callback(namespaces.remove, node.path)
            node.run(lambda: None)
        made[0].batch("link add switch up type bridge")
        for number, node in enumerate(made[1:], start=1):
            made[0].batch(f"link add port{number} up master switch type veth peer name uplink netns {node.path}")
            node.batch(
                f"address add 10.9.0.{number}/24 dev uplink",
                f"address add fd09::{number}/64 dev uplink nodad",
                "link set uplink up",
                "link set lo up",
            )
        for number, node in enumerate(made[1:], start=1):
            for owner, link in ((node, "uplink"), (made[0], f"port{number}")):
                with owner.run(RtnetlinkSocket) as connection:
                    await_carrier(connection, link)
            await_local_address(node.path, f"fd09::{number}")
        yield made
