"""A tc filter on each bridge that drops packets routed from other interfaces unless the firewall has marked them.

`nft flush ruleset` removes the firewall's table together with its marking rule, but this filter stays in the kernel.
A flush therefore blocks access to containers instead of exposing them, even if no worker is running. Formats:
linux/bpf.h, linux/pkt_cls.h, linux/pkt_sched.h.
"""

import ctypes
import errno
import os
import struct
from collections.abc import Collection

from pyswarm.worker.network.host.plan import HAIRPIN_PRIORITY
from pyswarm.worker.network.kernel.netlink import nested, text
from pyswarm.worker.network.rtnetlink import EXISTS, NOT_FOUND, Request, RtnetlinkSocket, wire

NAME = "pyswarm_firewall"

_SYS_BPF = 280 if os.uname().machine == "aarch64" else 321
_BPF_PROG_LOAD, _BPF_PROG_TYPE_SCHED_CLS = 5, 3

_INSTRUCTION = struct.Struct("=BBhi")
_LOAD_WORD, _MOVE, _JUMP_IF_EQUAL, _JUMP_IF_SAME, _AND_32, _JUMP_UNLESS_EQUAL = 0x61, 0xB7, 0x15, 0x1D, 0x54, 0x55
_EXIT = 0x95
_SKB_MARK, _SKB_PRIORITY, _SKB_INGRESS_IFINDEX, _SKB_IFINDEX = 8, 32, 36, 40
_TC_ACT_UNSPEC, _TC_ACT_SHOT = -1, 2

_RTM_NEWQDISC, _RTM_NEWTFILTER, _RTM_DELTFILTER = 36, 44, 45
_TCMSG = struct.Struct("=BxxxiIII")
_TC_H_CLSACT, _CLSACT_HANDLE, _CLSACT_EGRESS = 0xFFFFFFF1, 0xFFFF0000, 0xFFFFFFF3
_TCA_KIND, _TCA_OPTIONS = 1, 2
_TCA_BPF_FD, _TCA_BPF_NAME, _TCA_BPF_FLAGS, _TCA_BPF_FLAG_ACT_DIRECT = 6, 7, 8, 1
_ETH_P_ALL = int.from_bytes(struct.pack("=H", 3), "big")
_PRIORITY, _HANDLE = 90, 1


class FailClosedFilter:
    """The loaded program. Raises OSError if the kernel has no eBPF or does not allow it, as in a user namespace."""

    def __init__(self, mark: int) -> None:
        self._program = _load(_program(mark))
        self._attached: set[int] = set()

    def attach(self, connection: RtnetlinkSocket, ifindexes: Collection[int]) -> None:
        """Attach the filter where it is missing. The first call replaces a previous worker's. Raises OSError."""
        options = nested(
            _TCA_OPTIONS,
            wire.number(_TCA_BPF_FD, self._program),
            text(_TCA_BPF_NAME, NAME),
            wire.number(_TCA_BPF_FLAGS, _TCA_BPF_FLAG_ACT_DIRECT),
        )
        requests: list[Request] = []
        for ifindex in ifindexes:
            qdisc = _TCMSG.pack(0, ifindex, _CLSACT_HANDLE, _TC_H_CLSACT, 0) + text(_TCA_KIND, "clsact")
            flags = wire.NEW if ifindex in self._attached else wire.PUT
            requests += [(_RTM_NEWQDISC, wire.NEW, qdisc), (_RTM_NEWTFILTER, flags, _filter(ifindex) + options)]
        connection.execute(requests, accept=(*EXISTS, errno.ENODEV))  # a deleted bridge is about to be recreated
        self._attached = set(ifindexes)

    def close(self) -> None:
        """Release the descriptor; an attached filter stays."""
        os.close(self._program)


def detach(connection: RtnetlinkSocket, ifindex: int) -> None:
    """Remove the filter if it exists. Without a clsact qdisc the kernel answers EINVAL."""
    connection.execute([(_RTM_DELTFILTER, 0, _filter(ifindex))], accept=(*NOT_FOUND, errno.EINVAL))


def _filter(ifindex: int) -> bytes:
    return _TCMSG.pack(0, ifindex, _HANDLE, _CLSACT_EGRESS, _PRIORITY << 16 | _ETH_P_ALL) + text(_TCA_KIND, "bpf")


def _program(mark: int) -> bytes:
    """Return the eBPF code. r1 points to the packet's `__sk_buff`; a jump's offset counts the instructions it skips."""
    signed_mark = ctypes.c_int32(mark).value
    instructions = (
        # (operation, destination register, source register, offset, constant)
        (_MOVE, 0, 0, 0, _TC_ACT_UNSPEC),
        (_LOAD_WORD, 2, 1, _SKB_INGRESS_IFINDEX, 0),
        (_JUMP_IF_EQUAL, 2, 0, 8, 0),  # sent by the node itself
        (_LOAD_WORD, 3, 1, _SKB_IFINDEX, 0),
        (_JUMP_IF_SAME, 2, 3, 6, 0),  # sent by a container
        (_LOAD_WORD, 2, 1, _SKB_PRIORITY, 0),
        (_JUMP_IF_EQUAL, 2, 0, 4, HAIRPIN_PRIORITY),  # sent by a container to a published port
        (_LOAD_WORD, 2, 1, _SKB_MARK, 0),
        (_AND_32, 2, 0, 0, signed_mark),
        (_JUMP_UNLESS_EQUAL, 2, 0, 1, 0),  # passed by the firewall
        (_MOVE, 0, 0, 0, _TC_ACT_SHOT),
        (_EXIT, 0, 0, 0, 0),
    )
    return b"".join(
        _INSTRUCTION.pack(code, source << 4 | target, *rest) for code, target, source, *rest in instructions
    )


def _load(code: bytes) -> int:
    # The program calls no kernel helper, so the kernel asks for no particular licence.
    instructions, licence = ctypes.create_string_buffer(code, len(code)), ctypes.create_string_buffer(1)
    count = len(code) // _INSTRUCTION.size
    attributes = struct.pack(
        "=IIQQ", _BPF_PROG_TYPE_SCHED_CLS, count, ctypes.addressof(instructions), ctypes.addressof(licence)
    )
    libc = ctypes.CDLL(None, use_errno=True)
    descriptor: int = libc.syscall(*map(ctypes.c_long, (_SYS_BPF, _BPF_PROG_LOAD)), attributes, len(attributes))
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"cannot load an eBPF program: {os.strerror(number)}")
    return descriptor
