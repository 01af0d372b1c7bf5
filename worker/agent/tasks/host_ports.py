"""Choose free ports of this node for a task's host-mode ports that have no published number."""

import zlib
from collections.abc import Iterator
from itertools import chain
from typing import Final

from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.proto.errors import AlreadyExists, ResourceExhausted
from pyswarm.proto.model.spec import PortConfig, split_bound_protocol
from pyswarm.worker.agent.tasks.context import TaskContext
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.network_request import published_ports

FREE_PORTS: Final = range(32768, 61000)
"""Linux's default ephemeral range, as in Docker. It begins above the ports that managers assign in ingress mode."""


async def choose_host_ports(accepted: AcceptedTask, context: TaskContext) -> tuple[int, ...]:
    """Return a number for each such port, in order. Raises ResourceExhausted.

    The journal reserves the numbers against other tasks, so the caller must record them before it awaits anything.
    """
    ports = [port for port in accepted.ports if is_chosen_by_node(port)]
    candidates = _candidates(accepted.task.id)
    while True:
        taken = _ports_in_use(context)
        chosen = [await _next_free(port, candidates, taken, context) for port in ports]
        # Another task may have chosen while this one was probing.
        if _ports_in_use(context).isdisjoint(chosen):
            return tuple(number for _, number in chosen)


def _candidates(task_id: str) -> Iterator[int]:
    """Each task starts at a different port, so that a client of an ended task is unlikely to reach the next one."""
    offset = zlib.crc32(task_id.encode()) % len(FREE_PORTS)
    return chain(FREE_PORTS[offset:], FREE_PORTS[:offset])


def _ports_in_use(context: TaskContext) -> set[tuple[str, int]]:
    live = (task for task in context.journal.load() if not task.status.state.is_terminal)
    task_ports = (port for task in live for port in published_ports(task))
    numbers = {(split_bound_protocol(protocol)[0], number) for protocol, number, _ in task_ports}
    return numbers.union(context.network.mesh_ports())


async def _next_free(
    port: PortConfig, candidates: Iterator[int], taken: set[tuple[str, int]], context: TaskContext
) -> tuple[str, int]:
    protocol, target_port = port.protocol, port.target_port
    for number in candidates:
        if (protocol, number) in taken:
            continue
        try:
            await context.network.check([(port.bound_protocol, number, target_port)])
        except AlreadyExists:
            continue  # in use by a process or a standalone container
        return protocol, number
    raise ResourceExhausted(
        f"no port from {FREE_PORTS.start} to {FREE_PORTS.stop - 1} is free on this node for {target_port}/{protocol}",
        remedy="Publish fewer ports on this node, or set a published port outside that range.",
    )
