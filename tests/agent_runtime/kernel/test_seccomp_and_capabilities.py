"""The default filter and capability sets: never wider than Docker's."""

import errno
import threading
from itertools import product
from pathlib import Path

import pyseccomp
import pytest
from lib.runtime.seccomp_filters import answer_of, decoded, made_by_libseccomp

from pyswarm.agent_runtime.kernel import capabilities, numbers
from pyswarm.agent_runtime.kernel.numbers import ARCHITECTURE
from pyswarm.agent_runtime.kernel.seccomp import bpf, default_profile, filters
from pyswarm.agent_runtime.kernel.seccomp.default_profile import CLONE_NAMESPACES, profile
from pyswarm.proto.errors import InvalidArgument

DANGEROUS = {
    *("mount", "umount2", "pivot_root", "setns", "unshare", "bpf", "init_module", "finit_module", "delete_module"),
    *(
        "kexec_load",
        "kexec_file_load",
        "reboot",
        "swapon",
        "swapoff",
        "keyctl",
        "add_key",
        "request_key",
        "userfaultfd",
    ),
    *("perf_event_open", "iopl", "ioperm", "settimeofday", "clock_settime", "sethostname", "open_by_handle_at"),
    *("move_mount", "fsopen", "fsmount", "open_tree", "mount_setattr", "io_uring_setup", "io_uring_enter", "syslog"),
    *("acct", "quotactl", "lookup_dcookie", "nfsservctl", "vhangup", "clone3"),
}


def test_by_default_no_dangerous_call_is_allowed() -> None:
    opened = profile(capabilities.DEFAULT, "x86_64")
    assert not DANGEROUS & set(opened.allow)
    assert "clone3" in opened.not_implemented
    (clone,) = [rule for rule in opened.rules if rule.call == "clone"]
    assert (clone.mask, clone.value) == (CLONE_NAMESPACES, 0)


def test_no_call_is_both_allowed_and_conditional() -> None:
    opened = profile(capabilities.DEFAULT, "x86_64")
    assert not {rule.call for rule in opened.rules} & set(opened.allow)


@pytest.mark.parametrize("family", [12, 38, 40])
def test_sockets_of_risky_families_stay_closed(family: int) -> None:
    assert family not in default_profile.SOCKET_FAMILIES


@pytest.mark.parametrize(
    ("capability", "call"),
    [
        ("CAP_SYS_ADMIN", "mount"),
        ("CAP_SYS_BOOT", "reboot"),
        ("CAP_SYS_TIME", "clock_settime"),
        ("CAP_SYSLOG", "syslog"),
    ],
)
def test_a_capability_allows_its_system_calls(capability: str, call: str) -> None:
    assert call not in profile(capabilities.DEFAULT, "x86_64").allow
    assert call in profile(capabilities.DEFAULT | {capability}, "x86_64").allow


_ARGUMENTS = (
    *range(50), *default_profile.PERSONALITIES, CLONE_NAMESPACES, 0x10000000, 0x20000 | 17, 17, 2**32 | 2, 38 << 32,
)  # fmt: skip
_NUMBERS = (*range(1100), 0x3FFFFFFF, 0x40000000, 0x40000001, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFE, 0xFFFFFFFF)
_MOST_ASKED = {pyseccomp.resolve_syscall(pyseccomp.Arch.NATIVE, name) for name in ("clone", "personality", "socket")}
_MACHINES = (0xC000003E, 0xC00000B7)


@pytest.mark.long
@pytest.mark.parametrize(
    "granted", [capabilities.DEFAULT, frozenset(), frozenset(capabilities.NAMES)], ids=["default", "none", "all"]
)
def test_a_filter_answers_as_libseccomps_own_and_is_shorter(granted: frozenset[str]) -> None:
    wanted = profile(granted, ARCHITECTURE)
    ours, theirs = (decoded(code) for code in (filters.compile_profile(wanted), made_by_libseccomp(wanted)))
    assert len(ours) < len(theirs)  # which knows nothing of 32-bit programs
    for machine, number in product(_MACHINES, _NUMBERS):
        asked = [(argument,) * 6 for argument in (_ARGUMENTS if number in _MOST_ASKED else _ARGUMENTS[::16])]
        answers = [[answer_of(code, number, machine, each) for each in asked] for code in (ours, theirs)]
        assert answers[0] == answers[1], (hex(machine), number)


def test_a_far_branch_of_a_search_is_reached() -> None:
    """A conditional jump goes over 255 instructions at most."""
    tables = [bpf.Table(machine, {n: bpf.return_action(machine + n) for n in range(1000)}, 999) for machine in (7, 8)]
    code = bpf.write_filter(tables, denied=bpf.return_action(1), unknown=bpf.return_action(2))
    instructions = decoded(code)
    for machine in (7, 8):
        answers = [answer_of(instructions, number, machine, (0,) * 6) for number in range(1001)]
        assert answers == [*range(machine, machine + 1000), 2]


_X86 = 0x40000003
_CALLS_OF_X86 = {
    "exit": 1, "read": 3, "waitpid": 7, "mmap2": 192, "stat64": 195, "set_thread_area": 243, "ipc": 117, "bind": 361,
    "clock_gettime64": 403, "futex_time64": 422, "shmat": 397,
}  # fmt: skip
_CLOSED_ON_X86 = {"mount": 21, "reboot": 88, "iopl": 110, "init_module": 128, "keyctl": 288, "unshare": 310, "bpf": 357}


@pytest.mark.skipif(ARCHITECTURE != "x86_64", reason="the kernel lacks i386 system calls")
def test_32_bit_programs_may_do_what_others_may() -> None:
    code = decoded(filters.compile_profile(profile(capabilities.DEFAULT, ARCHITECTURE)))

    def answers(number: int, first: int = 0) -> int:
        return answer_of(code, number, _X86, (first, 0, 0, 0, 0, 0))

    allowed, denied = bpf.ALLOW, bpf.errno_action(1)
    assert {answers(number) for number in _CALLS_OF_X86.values()} == {allowed}
    assert {answers(number) for number in _CLOSED_ON_X86.values()} == {denied}
    socket, socketcall, make_one = 359, 102, 1
    assert [answers(socket, family) for family in (2, 10, 38, 40)] == [allowed, allowed, denied, denied]
    assert [answers(socketcall, call) for call in (make_one, 2, 20, 21)] == [denied, allowed, allowed, denied]
    assert answers(120, CLONE_NAMESPACES & 0x10000000) == denied


_ARM, _AARCH64 = 0x40000028, 0xC00000B7
_BREAKPOINT, _CACHEFLUSH, _USR26, _SET_TLS = 0xF0001, 0xF0002, 0xF0003, 0xF0005
"""ARM's private calls, whose numbers lie far above all others. Every C library starts with set_tls."""


@pytest.mark.parametrize(
    ("machine", "number", "action"),
    [
        *((_ARM, number, bpf.ALLOW) for number in (_BREAKPOINT, _CACHEFLUSH, _SET_TLS)),
        *((_ARM, number, bpf.errno_action(errno.ENOSYS)) for number in (1000, _BREAKPOINT - 1, _USR26, _SET_TLS + 1)),
        pytest.param(_ARM, 192, bpf.ALLOW, id="arm mmap2"),
        pytest.param(_ARM, 21, bpf.errno_action(errno.EPERM), id="arm mount"),
        pytest.param(_AARCH64, 56, bpf.ALLOW, id="aarch64 openat"),
        pytest.param(_AARCH64, 40, bpf.errno_action(errno.EPERM), id="aarch64 mount"),
        pytest.param(_AARCH64, _SET_TLS, bpf.errno_action(errno.ENOSYS), id="aarch64 has no set_tls"),
        pytest.param(bpf.X86_64, 0, bpf.KILL, id="another architecture"),
    ],
)
def test_the_filter_of_arm64_serves_64_and_32_bit_programs(machine: int, number: int, action: int) -> None:
    code = decoded(filters.compile_profile(profile(capabilities.DEFAULT, "aarch64"), "aarch64"))
    assert answer_of(code, number, machine, (0,) * 6) == action


@pytest.mark.parametrize(
    ("architecture", "table"), [(pyseccomp.Arch.X86_64, numbers._X86_64), (pyseccomp.Arch.AARCH64, numbers._AARCH64)]
)
def test_system_call_numbers_are_those_of_libseccomp(architecture: int, table: dict[str, int]) -> None:
    names = numbers.SYS.keys()
    assert table | numbers._EVERYWHERE == {name: pyseccomp.resolve_syscall(architecture, name) for name in names}


def test_a_filter_is_compiled_once_and_kept_on_disk(tmp_path: Path) -> None:
    first = filters.SeccompFilters(tmp_path)
    results: list[bytes] = []
    threads = [
        threading.Thread(target=lambda: results.append(first.filter_for(capabilities.DEFAULT))) for _ in range(8)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    (file,) = tmp_path.iterdir()
    assert set(results) == {file.read_bytes()}
    assert len(results[0]) % 8 == 0
    assert len(results[0]) // 8 < 4096  # the kernel's limit on instructions
    # Another daemon takes it from the disk.
    assert filters.SeccompFilters(tmp_path).filter_for(capabilities.DEFAULT) == results[0]


def test_a_torn_filter_on_disk_is_made_again(tmp_path: Path) -> None:
    good = filters.SeccompFilters(tmp_path).filter_for(capabilities.DEFAULT)
    (file,) = tmp_path.iterdir()
    file.write_bytes(good[:13])
    assert filters.SeccompFilters(tmp_path).filter_for(capabilities.DEFAULT) == good


@pytest.mark.parametrize(
    ("add", "drop", "result"),
    [
        pytest.param([], [], capabilities.DEFAULT, id="the default"),
        pytest.param(["NET_ADMIN"], [], capabilities.DEFAULT | {"CAP_NET_ADMIN"}, id="one more"),
        pytest.param([], ["CAP_CHOWN"], capabilities.DEFAULT - {"CAP_CHOWN"}, id="one less"),
        pytest.param([], ["all"], frozenset(), id="none"),
        pytest.param(["kill"], ["ALL"], frozenset({"CAP_KILL"}), id="only one"),
        pytest.param(["ALL"], ["SYS_ADMIN"], frozenset(capabilities.NAMES) - {"CAP_SYS_ADMIN"}, id="all but one"),
    ],
)
def test_capabilities_add_up(add: list[str], drop: list[str], result: frozenset[str]) -> None:
    assert capabilities.effective(add, drop) == result
    assert capabilities.from_mask(capabilities.mask(result)) == result


def test_an_unknown_capability_is_named() -> None:
    with pytest.raises(InvalidArgument, match="FLY"):
        capabilities.effective(["FLY"], [])


def test_the_default_set_is_dockers() -> None:
    assert capabilities.mask(capabilities.DEFAULT) == 0xA80425FB
