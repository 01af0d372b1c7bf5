"""Assemble eBPF programs, load them, and attach them to links as tc filters.

A filter stays in the kernel when its process exits. Formats: linux/bpf.h, linux/pkt_cls.h, linux/pkt_sched.h.
"""

import ctypes
import os
import socket
import struct
from collections.abc import Sequence
from typing import NamedTuple

from pyswarm.worker.kernel.netlink import nested, text
from pyswarm.worker.kernel.rtnetlink import Request, wire

INGRESS, EGRESS = 0xFFFFFFF2, 0xFFFFFFF3
"""The hooks of the clsact qdisc."""

ETH_P_ALL, ETH_P_IP, ETH_P_IPV6 = 0x0003, 0x0800, 0x86DD
TC_ACT_UNSPEC, TC_ACT_SHOT = -1, 2

# Operations take the constant, or the source register if FROM_REGISTER is added. Arithmetic has 64 bits.
ADD, OR, AND, SHIFT_LEFT, SHIFT_RIGHT, XOR, MOVE, FROM_REGISTER = 0x07, 0x47, 0x57, 0x67, 0x77, 0xA7, 0xB7, 0x08
AND_32, SWAP_TO_BIG_ENDIAN = 0x54, 0xDC
LOAD_BYTE, LOAD_HALF, LOAD_WORD = 0x71, 0x69, 0x61
STORE_BYTE, STORE_HALF, STORE_WORD, STORE_CONSTANT_WORD = 0x73, 0x6B, 0x63, 0x62
JUMP_IF_EQUAL, JUMP_UNLESS_EQUAL, JUMP_UNLESS_EQUAL_32, CALL, EXIT = 0x15, 0x55, 0x56, 0x85, 0x95

_SYS_BPF = 280 if os.uname().machine == "aarch64" else 321
_BPF_PROG_LOAD, _BPF_PROG_TYPE_SCHED_CLS = 5, 3
_INSTRUCTION = struct.Struct("=BBhi")

_RTM_NEWQDISC, _RTM_NEWTFILTER, _RTM_DELTFILTER = 36, 44, 45
_TCMSG = struct.Struct("=BxxxiIII")
_TC_H_CLSACT, _CLSACT_HANDLE = 0xFFFFFFF1, 0xFFFF0000
_TCA_KIND, _TCA_OPTIONS = 1, 2
_TCA_BPF_FD, _TCA_BPF_NAME, _TCA_BPF_FLAGS, _TCA_BPF_FLAG_ACT_DIRECT = 6, 7, 8, 1
_PRIORITY, _HANDLE = 90, 1


class Instruction(NamedTuple):
    """`target` and `source` are registers. The `offset` of a jump is a label."""

    operation: int
    target: int = 0
    source: int = 0
    offset: int | str = 0
    constant: int = 0


Program = Sequence[Instruction | str]
"""Instructions and labels. At the start, register 1 points to the packet's `__sk_buff` and register 10 to the stack."""


class Hook(NamedTuple):
    """Where a filter runs on a link: `INGRESS` or `EGRESS`, and for which EtherType."""

    direction: int
    ether_type: int


def load(program: Program) -> int:
    """Return a descriptor. Raises OSError if the kernel has no eBPF or does not allow it, as in a user namespace."""
    code = _assemble(program)
    # Our programs call no GPL-only helper, so the kernel asks for no particular licence.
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


def attach_requests(ifindex: int, hook: Hook, descriptor: int, *, name: str, replaces: bool) -> list[Request]:
    """Return the requests that attach a loaded program. The kernel answers EEXIST for what is already there."""
    qdisc = _TCMSG.pack(0, ifindex, _CLSACT_HANDLE, _TC_H_CLSACT, 0) + text(_TCA_KIND, "clsact")
    options = nested(
        _TCA_OPTIONS,
        wire.number(_TCA_BPF_FD, descriptor),
        text(_TCA_BPF_NAME, name),
        wire.number(_TCA_BPF_FLAGS, _TCA_BPF_FLAG_ACT_DIRECT),
    )
    flags = wire.PUT if replaces else wire.NEW
    return [(_RTM_NEWQDISC, wire.NEW, qdisc), (_RTM_NEWTFILTER, flags, _filter(ifindex, hook) + options)]


def detach_request(ifindex: int, hook: Hook) -> Request:
    """Without a clsact qdisc the kernel answers EINVAL."""
    return _RTM_DELTFILTER, 0, _filter(ifindex, hook)


def _filter(ifindex: int, hook: Hook) -> bytes:
    info = _PRIORITY << 16 | socket.htons(hook.ether_type)
    return _TCMSG.pack(0, ifindex, _HANDLE, hook.direction, info) + text(_TCA_KIND, "bpf")


def _assemble(program: Program) -> bytes:
    instructions: list[Instruction] = []
    labels: dict[str, int] = {}
    for item in program:
        if isinstance(item, str):
            labels[item] = len(instructions)
        else:
            instructions.append(item)
    return b"".join(
        _INSTRUCTION.pack(
            operation,
            source << 4 | target,
            labels[offset] - position - 1 if isinstance(offset, str) else offset,
            ctypes.c_int32(constant).value,
        )
        for position, (operation, target, source, offset, constant) in enumerate(instructions)
    )
