"""`pyswarm node update --advertise-addr`: change the advertise address of this machine's node.

pyswarmd makes the change, because the managers may be unreachable from the old address. They learn the new one from the
node.
"""

import socket

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.daemon import ensure_running
from pyswarm.cli.client.supervisor import ask
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import InvalidArgument, Unavailable

TIMEOUT_SECONDS = 180.0


async def readdress(settings: Settings, name: str, address: str) -> None:
    """Return once the node takes part in its cluster again.

    Raises:
        InvalidArgument: `name` is another machine's node.
        FailedPrecondition: this machine belongs to no cluster.
        Unavailable: the node did not reconnect to its cluster; the new address is kept.
    """
    await ensure_running(settings)
    status = await ask(settings, "status", timeout_seconds=10.0)
    if status.get("node_id") and name not in ("self", status["node_id"], socket.gethostname()):
        raise InvalidArgument(
            f"{name} is not this machine's node: an advertise address can only be changed on the node itself",
            remedy=f"Run `pyswarm node update --advertise-addr {address} self` on that machine.",
        )
    await ask(settings, "readdress", timeout_seconds=TIMEOUT_SECONDS, say=echo_stderr, advertise_addr=address)
    if status.get("role") == "manager":
        await _check_reachable(settings, address)


async def _check_reachable(settings: Settings, address: str) -> None:
    """Return once this manager is in contact with the leader. Raises Unavailable.

    The agent's session proves only outgoing connectivity. A manager must also accept connections, and one with a wrong
    address still counts toward the quorum size.
    """
    try:
        async with connect(settings) as client:
            await client.node("self")
    except Unavailable as error:
        raise Unavailable(
            f"the other managers cannot reach this manager at {address}: {error.message}",
            remedy="If the address is wrong, run the command again with the correct one. Until then, this manager "
            "counts as unreachable.",
        ) from error
