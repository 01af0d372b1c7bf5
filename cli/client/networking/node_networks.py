"""Network state that is read from this node: its containers, and the addresses of their interfaces.

The managers store cluster networks (networks.py); `bridge`, `host` and `none` are known only locally.
"""

import asyncio
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import cast

from msgspec import Struct

from pyswarm.cli.client.local.local_socket import is_served
from pyswarm.cli.client.local.runtime import CALL_TIMEOUT_SECONDS, runtime_channel
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.containers.container_json import own_address
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.docker_api.container_state import name_of
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.errors import OutcomeUnknown
from pyswarm.proto.model.networks import BRIDGE, HOST, NONE
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2_grpc

LINK_TIMEOUT_SECONDS = 15.0
"""How long a node may take to learn of a container's new interface from the managers and create it."""
_POLL_SECONDS = 0.02


class LiveContainer(Struct, frozen=True):
    """A container that has not exited. `address` is what its hostname resolves to. `built_in` is `bridge`, `host` or
    `none` if it started on that network, and otherwise "".
    """

    id: str
    name: str
    pid: int
    address: str
    built_in: str


async def live_containers(settings: Settings) -> Sequence[LiveContainer]:
    """Return this node's containers that have not exited, or none if the runtime is not running."""
    if not is_served(settings.paths.runtime_socket):
        return ()
    async with runtime_channel(settings) as channel:
        stub = cast("runtime_pb2_grpc.RuntimeAsyncStub", runtime_pb2_grpc.RuntimeStub(channel))
        response = await stub.ListContainers(pb.ListContainersRequest(), timeout=CALL_TIMEOUT_SECONDS)
    return [
        LiveContainer(item.id, name_of(item), item.pid, own_address(item.config), _built_in_of(item.config))
        for item in response.containers
        if item.state != pb.STOPPED and (item.pid or not item.config.restartable)
    ]


def _built_in_of(config: pb.ContainerConfig) -> str:
    if config.network_namespace == HOST:
        return HOST
    if EMBEDDED_DNS_ADDRESS in config.dns_servers:
        return ""
    return BRIDGE if own_address(config) else NONE


async def until_link(container: LiveContainer, address: str, *, is_there: bool) -> None:
    """Wait until the container has the address (or no longer has it), or has exited. Raises OutcomeUnknown."""
    try:
        async with time_limit(LINK_TIMEOUT_SECONDS):
            # Poll: the kernel announces new addresses only inside the container's namespace, which the CLI does not
            # enter.
            while (addresses := addresses_of(container.pid)) is not None and (address in addresses) != is_there:  # noqa: ASYNC110
                await asyncio.sleep(_POLL_SECONDS)
    except TimeoutError as error:
        state = "does not have" if is_there else "still has"
        raise OutcomeUnknown(
            f"the network change is stored, but after {LINK_TIMEOUT_SECONDS:g} seconds container {container.name} "
            f"{state} {address}",
            remedy="The change is applied once this node receives it. Check that its worker is running: "
            "`pyswarm info`.",
        ) from error


def addresses_of(pid: int) -> set[str] | None:
    """Return the IPv4 addresses in the network namespace of a process; None if there is no such process."""
    try:
        lines = Path(f"/proc/{pid}/net/fib_trie").read_text().splitlines()
    except (FileNotFoundError, ProcessLookupError):
        return None
    # Each leaf of the kernel's routing trie is a line with its address, followed by one line for each route.
    return {leaf.split()[-1] for leaf, route in pairwise(lines) if "|--" in leaf and "/32 host LOCAL" in route}
