"""Generate a seccomp BPF filter as a binary search over intervals of system call numbers. Pure.

When a filter is installed, the kernel evaluates it once for every system call number and JIT-compiles it, so its length
adds to every container start. Most calls are allowed, so adjacent numbers mostly share an action: about fifty
intervals, where libseccomp writes a comparison for each of 350 numbers.
"""

import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import groupby

Instruction = tuple[int, int, int, int]
"""A `struct sock_filter`: opcode, jump offset if true, jump offset if false, and operand."""
Code = tuple[Instruction, ...]
"""Instructions in which every path ends in a return."""

_INSTRUCTION = struct.Struct("=HBBI")
_LOAD_WORD, _AND = 0x20, 0x54
_JUMP, _JUMP_EQUAL, _JUMP_AT_LEAST = 0x05, 0x15, 0x35
_RETURN = 0x06
_MAX_JUMP = 255
_NUMBER, _ARCHITECTURE, _ARGUMENTS = 0, 4, 16  # offsets in struct seccomp_data
_ALL_BITS = 0xFFFFFFFF
_X32_BIT = 0x40000000

KILL, ALLOW = 0x00000000, 0x7FFF0000


def return_action(action: int) -> Code:
    return ((_RETURN, 0, 0, action),)


def errno_action(number: int) -> int:
    """Return the action that fails a call with an errno."""
    return 0x00050000 | number


def only_if(argument: int, accepted: Sequence[tuple[int, int]], otherwise: Code) -> Code:
    """Allow a call if the low 32 bits of an argument match any (mask, value) pair in `accepted`."""
    load = (_LOAD_WORD, 0, 0, _ARGUMENTS + 8 * argument)
    values = {value for mask, value in accepted if mask == _ALL_BITS}
    code = otherwise
    if values:
        boundaries = sorted({0, *values, *(value + 1 for value in values if value < _ALL_BITS)})
        runs = _merge_runs(boundaries, lambda number: return_action(ALLOW) if number in values else otherwise)
        code = (load, *_search(runs))
    for mask, value in accepted:
        if mask != _ALL_BITS:
            code = (load, (_AND, 0, 0, mask), (_JUMP_EQUAL, 0, 1, value), *return_action(ALLOW), *code)
    return code


def deny_ioctls(ioctl_numbers: Mapping[int, int], commands: Sequence[int], action: int) -> bytes:
    """Return instructions that deny certain ioctls. They go before a filter, to which all other calls fall through.

    `ioctl_numbers` maps each architecture to its number for ioctl. A command is the type and number of a request,
    without the size.
    """
    check: Code = ((_LOAD_WORD, 0, 0, _ARGUMENTS + 8), (_AND, 0, 0, 0xFFFF))
    for command in commands:
        check += ((_JUMP_EQUAL, 0, 1, command), *return_action(action))
    code: Code = ()
    for machine, number in ioctl_numbers.items():
        code += ((_LOAD_WORD, 0, 0, _ARCHITECTURE), (_JUMP_EQUAL, 0, len(check) + 2, machine))
        code += ((_LOAD_WORD, 0, 0, _NUMBER), (_JUMP_EQUAL, 0, len(check), number), *check)
    return b"".join(_INSTRUCTION.pack(*instruction) for instruction in code)


@dataclass(frozen=True)
class Table:
    """The system calls of the architecture `machine` (AUDIT_ARCH_*). `known` has their actions; all other numbers up to
    `newest` are denied.
    """

    machine: int
    known: Mapping[int, Code]
    newest: int


X86_64 = 0xC000003E


def write_filter(tables: Sequence[Table], *, denied: Code, unknown: Code) -> bytes:
    """Return a filter for these tables, with the action `unknown` for numbers beyond them. A call of any other
    architecture is fatal. The first table is the fastest to reach.
    """
    code: Code = ((_LOAD_WORD, 0, 0, _ARCHITECTURE),)
    for table in tables:
        search = ((_LOAD_WORD, 0, 0, _NUMBER), *_search(_intervals(table, denied, unknown)))
        code += ((_JUMP_EQUAL, 1, 0, table.machine), (_JUMP, 0, 0, len(search)), *search)
    return b"".join(_INSTRUCTION.pack(*instruction) for instruction in (*code, *return_action(KILL)))


def _intervals(table: Table, denied: Code, unknown: Code) -> list[tuple[int, Code]]:
    def action(number: int) -> Code:
        return table.known.get(number, denied if number <= table.newest else unknown)

    # 32-bit ARM numbers its private calls, such as set_tls, far above the newest call.
    boundaries = {*range(table.newest + 2), *table.known, *(number + 1 for number in table.known)}
    intervals = _merge_runs(sorted(boundaries), action)
    if table.machine == X86_64:
        intervals.append((_X32_BIT, return_action(KILL)))  # this bit marks an x32 system call
    return [*intervals, (_ALL_BITS, denied)]  # -1, which a tracer sets to skip a call


def _merge_runs(numbers: Iterable[int], decide: Callable[[int], Code]) -> list[tuple[int, Code]]:
    """Return (first number, code) for each run of ascending numbers with the same code."""
    return [(next(run), code) for code, run in groupby(numbers, decide)]


def _search(choices: Sequence[tuple[int, Code]]) -> Code:
    """Return code that runs the last of `choices` whose first number is not above the loaded one."""
    written: list[Instruction] = []  # in reverse, since jumps can only go forward
    offsets: dict[Code, int] = {}

    def write(code: Code) -> int:
        """Return the code's distance from the end. Identical code is shared while it is within jump range."""
        if code not in offsets or len(written) - offsets[code] > _MAX_JUMP:
            written.extend(reversed(code))
            offsets[code] = len(written)
        return offsets[code]

    def jump_target(index: int) -> int:
        if len(written) - index < _MAX_JUMP:
            return index
        written.append((_JUMP, 0, 0, len(written) - index))
        return len(written)

    def find(candidates: Sequence[tuple[int, Code]]) -> int:
        if len(candidates) == 1:
            return write(candidates[0][1])
        middle = len(candidates) // 2
        upper, lower = find(candidates[middle:]), find(candidates[:middle])
        upper, lower = jump_target(upper), jump_target(lower)
        written.append((_JUMP_AT_LEAST, len(written) - upper, len(written) - lower, candidates[middle][0]))
        return len(written)

    find(choices)
    return tuple(reversed(written))
