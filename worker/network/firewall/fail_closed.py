"""A tc filter on each bridge that drops packets routed from other interfaces unless the firewall has marked them.

`nft flush ruleset` removes the firewall's table together with its marking rule, but this filter stays in the kernel.
A flush therefore blocks access to containers instead of exposing them, even if no worker is running.
"""

import errno
import os
from collections.abc import Collection

from pyswarm.worker.kernel import tc_filters as tc
from pyswarm.worker.kernel.rtnetlink import EXISTS, NOT_FOUND, Request, RtnetlinkSocket
from pyswarm.worker.kernel.tc_filters import Instruction
from pyswarm.worker.network.host.plan import HAIRPIN_PRIORITY

NAME = "pyswarm_firewall"

_HOOK = tc.Hook(tc.EGRESS, tc.ETH_P_ALL)
_SKB_MARK, _SKB_PRIORITY, _SKB_INGRESS_IFINDEX, _SKB_IFINDEX = 8, 32, 36, 40


class FailClosedFilter:
    """The loaded program. Raises OSError if the kernel has no eBPF or does not allow it, as in a user namespace."""

    def __init__(self, mark: int) -> None:
        self._program = tc.load(_program(mark))
        self._attached: set[int] = set()

    def attach(self, connection: RtnetlinkSocket, ifindexes: Collection[int]) -> None:
        """Attach the filter where it is missing. The first call replaces a previous worker's. Raises OSError."""
        requests: list[Request] = []
        for ifindex in ifindexes:
            requests += tc.attach_requests(
                ifindex, _HOOK, self._program, name=NAME, replaces=ifindex not in self._attached
            )
        connection.execute(requests, accept=(*EXISTS, errno.ENODEV))  # a deleted bridge is about to be recreated
        self._attached = set(ifindexes)

    def close(self) -> None:
        """Release the descriptor; an attached filter stays."""
        os.close(self._program)


def detach(connection: RtnetlinkSocket, ifindex: int) -> None:
    """Remove the filter if it exists."""
    connection.execute([tc.detach_request(ifindex, _HOOK)], accept=(*NOT_FOUND, errno.EINVAL))


def _program(mark: int) -> tc.Program:
    return (
        Instruction(tc.MOVE, 0, constant=tc.TC_ACT_UNSPEC),
        Instruction(tc.LOAD_WORD, 2, 1, _SKB_INGRESS_IFINDEX),
        Instruction(tc.JUMP_IF_EQUAL, 2, 0, "exit", 0),  # sent by the node itself
        Instruction(tc.LOAD_WORD, 3, 1, _SKB_IFINDEX),
        Instruction(tc.JUMP_IF_EQUAL + tc.FROM_REGISTER, 2, 3, "exit"),  # sent by a container
        Instruction(tc.LOAD_WORD, 2, 1, _SKB_PRIORITY),
        Instruction(tc.JUMP_IF_EQUAL, 2, 0, "exit", HAIRPIN_PRIORITY),  # sent by a container to a published port
        Instruction(tc.LOAD_WORD, 2, 1, _SKB_MARK),
        Instruction(tc.AND_32, 2, constant=mark),
        Instruction(tc.JUMP_UNLESS_EQUAL, 2, 0, "exit", 0),  # passed by the firewall
        Instruction(tc.MOVE, 0, constant=tc.TC_ACT_SHOT),
        "exit",
        Instruction(tc.EXIT),
    )
