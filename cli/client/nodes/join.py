"""Join a cluster through the first reachable of several managers, retrying until a deadline."""

import asyncio
import random
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from pyswarm.cli.client.local.local_only import lab_host
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.settings import Settings
from pyswarm.common.backoff import Backoff
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.node.addresses import InterfaceAddress, machine_addresses
from pyswarm.common.values.hosts import is_dns_name
from pyswarm.proto.errors import FailedPrecondition, Reason, Unavailable

_LAB_INTERFACE = "eth0"

REPLY_TIMEOUT_SECONDS = 300.0
"""Idle timeout for pyswarmd's reply."""

CONNECT_TIMEOUT_SECONDS = 3.0
"""Timeout for probing a manager's port. It allows for a retransmitted SYN, which TCP sends after one second."""

RETRY_BACKOFF = Backoff(first_seconds=0.5, cap_seconds=5.0)


def is_node_already(error: FailedPrecondition) -> bool:
    """Whether pyswarmd refused `init` or `join` because this machine is already a node of a cluster."""
    return error.reason == Reason.ALREADY_IN_CLUSTER


def node_addresses(settings: Settings, advertise_addr: str) -> list[InterfaceAddress]:
    """Return the addresses of the machine, or of the lab's host, from which a new node chooses its own."""
    if (host := lab_host(settings)) is None:
        return machine_addresses()
    requested = advertise_addr.partition(":")[0]
    if is_dns_name(requested) and requested != _LAB_INTERFACE:
        raise host.only_inside("a name in --advertise-addr")
    return [InterfaceAddress(_LAB_INTERFACE, host.address())]


async def join_any(
    settings: Settings,
    remotes: Sequence[str],
    options: Mapping[str, Any],
    *,
    wait_seconds: float,
    say: Callable[[str], None],
) -> str:
    """Return the role in which this node joined. An attempt that is in progress at the deadline is allowed to finish.

    Raises Unavailable with each manager's last error. Errors that a retry cannot fix, such as a wrong token, are raised
    immediately.
    """
    now = asyncio.get_running_loop().time
    deadline, retries = now() + wait_seconds, 0
    reasons: dict[str, Unavailable] = {}
    op = "join-with-engine" if "engine_address" in options else "join"
    while True:
        reachable = await _reachable_managers(remotes) if len(remotes) > 1 or retries else remotes
        # If none is reachable, try one anyway: pyswarmd provides the error message, and checks whether this node has
        # already joined.
        for remote in reachable or ([] if retries else remotes[:1]):
            try:
                response = await ask(
                    settings, op, timeout_seconds=REPLY_TIMEOUT_SECONDS, say=say, remote=remote, **options
                )
                return str(response["role"])
            except Unavailable as error:
                if len(remotes) == 1 and not wait_seconds:
                    raise
                if remote not in reasons or reasons[remote].message != error.message:
                    say(error.message)
                reasons[remote] = error
        if now() >= deadline:
            raise _join_failed(remotes, reasons, wait_seconds)
        if not retries:
            say(f"waiting for a manager, for {deadline - now():.0f} s at most")
        await asyncio.sleep(min(RETRY_BACKOFF.delay_seconds(retries, random.random()), deadline - now()))
        retries += 1


def _join_failed(remotes: Sequence[str], reasons: Mapping[str, Unavailable], wait_seconds: float) -> Unavailable:
    within = f" within {wait_seconds:g} s" if wait_seconds else ""
    lines = [f"  {addr}: {reasons[addr].message if addr in reasons else 'failed to connect'}" for addr in remotes]
    return Unavailable(
        "\n".join([f"could not join through any manager{within}:", *lines]),
        remedy=f"Run `pyswarm doctor {remotes[0]}` to check connectivity.",
    )


async def _reachable_managers(remotes: Sequence[str]) -> list[str]:
    """Return the managers that accept a connection. This is much cheaper than a join attempt, which starts a process
    and takes ten seconds to time out.
    """
    results = await asyncio.gather(*map(_accepts_connection, remotes))
    return [remote for remote, is_reachable in zip(remotes, results, strict=True) if is_reachable]


async def _accepts_connection(remote: str) -> bool:
    host, _, port = remote.rpartition(":")
    with suppress(OSError, UnicodeError, OverflowError):
        async with time_limit(CONNECT_TIMEOUT_SECONDS):
            # Join requests go to the cluster port plus one.
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port) + 1)
        writer.close()
        return True
    return False
