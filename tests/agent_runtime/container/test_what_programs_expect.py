"""A container looks as programs expect: what they look at to find out where they run, and how much there is."""

import struct
from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost

from pyswarm.agent_runtime.bundle import etc_files
from pyswarm.agent_runtime.kernel.numbers import ARCHITECTURE
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.values.container_name import TASK_LABEL
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.asyncio(loop_scope="module"), pytest.mark.long]


def _program_of_32_bits(text: bytes) -> bytes:
    """Return a static program for i386 that writes `text` and exits with 0."""
    at, head = 0x08048000, 0x54
    code = (
        b"\xb8" + struct.pack("<I", 4) + b"\xbb" + struct.pack("<I", 1)  # write(1, text, length)
        + b"\xb9" + struct.pack("<I", at + head + 31) + b"\xba" + struct.pack("<I", len(text)) + b"\xcd\x80"
        + b"\xb8" + struct.pack("<I", 1) + b"\x31\xdb\xcd\x80"  # exit(0)
    )  # fmt: skip
    whole = head + len(code) + len(text)
    elf = struct.pack("<16sHHIIIIIHHHHHH", b"\x7fELF\1\1\1", 2, 3, 1, at + head, 52, 0, 0, 52, 32, 1, 0, 0, 0)
    segment = struct.pack("<8I", 1, 0, at, at, whole, whole, 5, 4096)
    return elf + segment + code + text


@pytest.mark.skipif(ARCHITECTURE != "x86_64", reason="the kernel lacks i386 system calls")
async def test_programs_of_32_bits_run(shared_host: RuntimeHost, tmp_path: Path) -> None:
    tmp_path.chmod(0o755)
    program = tmp_path / "hello"
    program.write_bytes(_program_of_32_bits(b"32 bits run\n"))
    program.chmod(0o755)
    mounts = [types.Mount(type=types.BIND, source=str(program), target="/hello")]
    assert await shared_host.run("old", "/hello", mounts=mounts) == (0, ["32 bits run"])


async def test_mounts_and_groups_are_at_their_standard_paths(shared_host: RuntimeHost) -> None:
    _, lines = await shared_host.shell("readlink /etc/mtab; grep Groups: /proc/self/status", user="7:8", groups=["9"])
    assert [line.split() for line in lines] == [["/proc/mounts"], ["Groups:", "8", "9"]]


async def test_terminals_have_names(shared_host: RuntimeHost) -> None:
    look = "tty; stat -c '%a %u %t' $(tty); stat -c %t /dev/console; ls -1 /dev/pts"
    _, lines = await shared_host.shell(look, tty=True, user="web")
    assert [line.strip() for line in lines] == ["/dev/pts/0", "620 1000 88", "88", "0", "ptmx"]
    await shared_host.start("box", "sleep", "1000")
    _, out, _ = await shared_host.command("exec", "--tty", "box", "sh", "-c", "tty; tty < $(tty)")
    assert out.split() == [b"/dev/pts/0", b"/dev/pts/0"]


async def test_limits_are_below_sys_fs_cgroup(shared_host: RuntimeHost) -> None:
    limits = types.Resources(memory_bytes=64 << 20, nano_cpus=500_000_000, pids=33)
    if shared_host.cgroups.layout.v1:
        files = "memory/memory.limit_in_bytes cpu/cpu.cfs_quota_us pids/pids.max; grep -q . cpuset/cpuset.cpus"
        expected = [str(64 << 20), "50000", "33"]
    else:
        files, expected = "memory.max cpu.max pids.max", [str(64 << 20), "50000 100000", "33"]
    writes = "for each in . *; do touch $each/x 2>/dev/null && echo written; done; true"
    code, lines = await shared_host.shell(f"set -e; cd /sys/fs/cgroup; cat {files}; {writes}", limits=limits)
    assert (code, lines) == (0, expected)


@pytest.mark.parametrize("read_only", [False, True])
async def test_dockers_marker_file_is_there(shared_host: RuntimeHost, read_only: bool) -> None:
    assert await shared_host.shell("stat -c '%a %u %s' /.dockerenv", read_only=read_only, user="7") == (0, ["755 0 0"])


async def test_mountinfo_has_a_tasks_id_as_dockers_api_shows_it(shared_host: RuntimeHost) -> None:
    look = "grep -o '/docker/containers/[0-9a-f]*/[a-z.]* /etc/' /proc/self/mountinfo | sort; cat /etc/hostname"
    status, lines = await shared_host.run("finds-itself", "sh", "-c", look, labels={TASK_LABEL: "finds-itself"})
    paths = [f"/docker/containers/{shown_id('finds-itself')}/{name} /etc/" for name in etc_files.NAMES]
    assert (status, lines) == (0, [*paths, "finds-itself"])
