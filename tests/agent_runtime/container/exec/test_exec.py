"""Exec in a running container: its streams, privileges and exit status, and what it cannot reach."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(loop_scope="module")
async def host(shared_host: RuntimeHost) -> RuntimeHost:
    await shared_host.start("box", "sleep", "1000")
    return shared_host


@dataclass(frozen=True)
class ExecResult:
    code: int
    error: str
    stdout: bytes
    stderr: bytes


def inputs(*args: str, then: Sequence[pb.ExecInput] = (), **config: Any) -> list[pb.ExecInput]:
    return [pb.ExecInput(start=pb.ExecConfig(**{"container": "box", "args": args, **config})), *then]


async def execute(host: RuntimeHost, *args: str, then: Sequence[pb.ExecInput] = (), **config: Any) -> ExecResult:
    async def send() -> AsyncIterator[pb.ExecInput]:
        for message in inputs(*args, then=then, **config):
            yield message

    stdout, stderr = bytearray(), bytearray()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        async for output in host.stub.ExecContainer(send()):
            stdout += output.stdout
            stderr += output.stderr
    return ExecResult(output.end.exit_code, output.end.error, bytes(stdout), bytes(stderr))


def sh(script: str) -> tuple[str, str, str]:
    return ("sh", "-c", script)


async def test_output_comes_by_stream_and_the_exit_code_is_the_programs(host: RuntimeHost) -> None:
    result = await execute(host, *sh("echo out; echo err >&2; exit 7"))
    assert result == ExecResult(7, "", b"out\n", b"err\n")


async def test_a_single_exec_runs_once_and_every_caller_gets_its_result(host: RuntimeHost) -> None:
    def run(id: str) -> Any:
        return execute(host, *sh("echo run >> /tmp/single; wc -l < /tmp/single >&2; exit 3"), once=True, id=id)

    results = [*await asyncio.gather(run("a"), run("a")), await run("a"), await run("b")]
    assert [(result.code, result.stdout) for result in results] == [(3, b"1\n")] * 3 + [(3, b"2\n")]


async def test_a_program_killed_by_a_signal_reports_128_plus_its_number(host: RuntimeHost) -> None:
    assert (await execute(host, *sh("kill -9 $$"))).code == 137


async def test_an_exec_is_in_every_namespace_and_cgroup_of_its_container(host: RuntimeHost) -> None:
    pid = (await host.get("box")).pid
    script = "for n in cgroup ipc mnt net pid uts; do readlink /proc/self/ns/$n; done; readlink /proc/self/ns/user"
    result = await execute(host, *sh(script))
    kinds = ("cgroup", "ipc", "mnt", "net", "pid", "uts", "user")
    assert result.stdout.decode().split() == [os.readlink(f"/proc/{pid}/ns/{kind}") for kind in kinds]
    result = await execute(host, "cat", "/proc/self/cgroup")
    ours = dict(line.split(":", 1) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines())
    assert ours
    member = await asyncio.create_task(execute(host, *sh("cat /proc/self/stat; cat /proc/self/cgroup")))
    for line in member.stdout.decode().splitlines()[1:]:
        number, rest = line.split(":", 1)
        controllers, _, path = rest.partition(":")
        ours_path = ours[number].partition(":")[2]
        if ours_path.endswith("/box"):
            assert path == "/", f"{controllers} shows {path}: not in the container's cgroup"


async def test_an_exec_counts_against_the_containers_limits(host: RuntimeHost) -> None:
    before = host.cgroups.processes("box")
    result = await execute(host, "sleep", "1000", detach=True)
    assert result.code == 0
    assert len(host.cgroups.processes("box") - before) == 1


async def test_an_exec_has_exactly_the_privileges_of_the_containers_first_process(host: RuntimeHost) -> None:
    wanted = ("CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb", "NoNewPrivs", "Seccomp", "Umask")

    def rights(text: str) -> list[str]:
        return [line for line in text.splitlines() if line.split(":")[0] in wanted]

    result = await execute(host, "cat", "/proc/self/status")
    own = Path(f"/proc/{(await host.get('box')).pid}/status").read_text()
    assert rights(result.stdout.decode()) == rights(own)
    assert any(line.startswith("CapInh:\t0000000000000000") for line in rights(own))


async def test_another_user_has_its_ids_groups_home_and_no_capabilities(host: RuntimeHost) -> None:
    result = await execute(host, *sh("id -u; id -G; echo $HOME; grep CapEff /proc/self/status"), user="web")
    uid, _, home, effective = result.stdout.decode().splitlines()
    assert uid != "0"
    assert home
    assert effective.split()[1] == "0" * 16


async def test_another_user_keeps_the_home_that_was_set_for_the_container(host: RuntimeHost) -> None:
    await host.start("homed", "sleep", "1000", env=["HOME=/srv"])
    result = await execute(host, *sh("echo $HOME"), container="homed", user="web")
    assert result.stdout == b"/srv\n"


async def test_the_execs_environment_and_directory_override_the_containers(host: RuntimeHost) -> None:
    result = await execute(host, *sh("echo $FROM_IMAGE $MORE; pwd"), env=["MORE=too"], dir="/tmp")
    assert result.stdout == b"yes too\n/tmp\n"


async def test_input_is_forwarded_until_eof(host: RuntimeHost) -> None:
    data = bytes(range(256)) * 4096
    chunks = [pb.ExecInput(data=data[at : at + 65536]) for at in range(0, len(data), 65536)]
    result = await execute(host, "cat", stdin=True, then=[*chunks, pb.ExecInput(close=True)])
    assert (result.code, result.stdout == data) == (0, True)


async def test_without_input_it_reads_eof_at_once(host: RuntimeHost) -> None:
    assert (await execute(host, "cat")).code == 0


async def test_large_output_arrives_whole(host: RuntimeHost) -> None:
    result = await execute(host, *sh("head -c 20000000 /dev/zero"))
    assert result.stdout == bytes(20_000_000)


async def test_an_exec_gets_a_resizable_terminal(host: RuntimeHost) -> None:
    result = await execute(
        host, *sh("test -t 0 && test -t 1 && test -t 2 && stty size; echo $TERM"), tty=True,
        size=pb.TerminalSize(rows=33, columns=101),
    )  # fmt: skip
    assert result.stdout == b"33 101\r\nxterm\r\n"
    resize = [pb.ExecInput(resize=pb.TerminalSize(rows=5, columns=6)), pb.ExecInput(data=b"go\n")]
    result = await execute(host, *sh("read x; stty size"), tty=True, stdin=True, then=resize)
    assert result.stdout.endswith(b"5 6\r\n")


async def test_control_c_on_a_terminal_interrupts_the_program(host: RuntimeHost) -> None:
    result = await execute(host, "sleep", "1000", tty=True, stdin=True, then=[pb.ExecInput(data=b"\x03")])
    assert result.code == 130


@pytest.mark.parametrize(("program", "code"), [("missing", 127), ("/missing", 127), ("/etc", 126)])
async def test_a_program_that_cannot_be_executed_has_a_shells_exit_code(
    host: RuntimeHost, program: str, code: int
) -> None:
    result = await execute(host, program)
    assert result.code == code
    assert program in result.error


async def test_only_a_running_container_can_be_joined(host: RuntimeHost) -> None:
    await host.stop("box", 0)
    with pytest.raises(FailedPrecondition):
        await execute(host, "true")
    await host.remove("box")
    with pytest.raises(NotFound):
        await execute(host, "true")


async def test_a_command_must_be_given(host: RuntimeHost) -> None:
    with pytest.raises(InvalidArgument):
        await execute(host)


async def test_an_exec_continues_when_its_caller_disconnects(host: RuntimeHost) -> None:
    call = host.stub.ExecContainer(iter(inputs(*sh("while :; do echo much; done"))))
    assert (await call.read()).pid > 0
    assert (await call.read()).stdout.startswith(b"much")
    call.cancel()
    result = await execute(host, *sh("sleep 0.3; ps | grep -c '[w]hile'"))
    assert result.stdout.split() == [b"1"]


async def abandoned(host: RuntimeHost, script: str, *, then: Sequence[pb.ExecInput] = (), **config: Any) -> int:
    """Run a script with open input, disconnect at its first output, and return its pid."""
    call = host.stub.ExecContainer(iter(inputs(*sh(script), then=then, stdin=True, **config)))
    pid: int = (await call.read()).pid
    while b"up" not in (await call.read()).stdout:
        pass
    call.cancel()
    return pid


async def test_an_exec_that_got_no_input_reads_its_end_when_the_caller_disconnects(host: RuntimeHost) -> None:
    await host.gone(await abandoned(host, "echo up; cat && touch /empty"))
    assert (await execute(host, "ls", "/empty")).code == 0


async def test_input_that_broke_off_ends_the_exec_and_is_not_taken_for_complete(host: RuntimeHost) -> None:
    half = [pb.ExecInput(data=b"up\n")]
    await host.gone(await abandoned(host, "(cat; touch /half); touch /half", then=half))
    assert (await execute(host, *sh("ps | grep '[c]at$' || ls /half"))).code == 1


async def test_an_exec_whose_input_was_complete_continues_without_its_caller(host: RuntimeHost) -> None:
    whole = [pb.ExecInput(data=b"all\n"), pb.ExecInput(close=True)]
    await host.gone(await abandoned(host, "cat; echo up; sleep 0.3; touch /whole", then=whole))
    assert (await execute(host, "ls", "/whole")).code == 0


@pytest.mark.parametrize("reader", ["cat", "sh", "vi"])
async def test_a_terminal_without_a_caller_is_hung_up_once_it_waits_for_input(host: RuntimeHost, reader: str) -> None:
    await host.gone(await abandoned(host, f"echo up; sleep 2.5; touch /before-{reader}; exec {reader}", tty=True))
    assert (await execute(host, "ls", f"/before-{reader}")).code == 0


async def test_a_terminal_that_hangs_up_ends_with_the_job_of_its_shell(host: RuntimeHost) -> None:
    job = [pb.ExecInput(data=b"(echo u''p; exec sleep 7531)\n")]
    await host.gone(await abandoned(host, "exec sh -i", then=job, tty=True, hangs_up=True))
    assert (await execute(host, *sh("while ps | grep -q '[s]leep 7531'; do sleep 0.05; done"))).code == 0


async def test_a_terminal_that_would_hang_up_lets_its_command_finish_after_the_detach_keys(host: RuntimeHost) -> None:
    script = sh("until test -e /detached; do sleep 0.05; done; sleep 0.3; touch /finished")
    detach = [pb.ExecInput(hang_up=True)]
    call = host.stub.ExecContainer(iter(inputs(*script, then=detach, stdin=True, tty=True, hangs_up=True)))
    pid: int = (await call.read()).pid
    assert (await call.read()).detached
    call.cancel()

    await execute(host, "touch", "/detached")
    await host.gone(pid)
    assert (await execute(host, "ls", "/finished")).code == 0


async def test_a_caller_that_only_awaits_the_exit_status_gets_that_of_the_hangup(host: RuntimeHost) -> None:
    result = await execute(host, "cat", then=[pb.ExecInput(hang_up=True)], tty=True, stdin=True)
    assert result.code == 128 + signal.SIGHUP


async def test_an_exec_outlives_the_daemon_and_is_not_mistaken_for_a_later_one(host: RuntimeHost) -> None:
    await execute(host, *sh("until test -e /go; do sleep 0.05; done; exit 3"), detach=True)
    spawner = host.spawner_pid()
    await host.kill_daemon()
    await host.start_daemon()
    result = await execute(host, *sh("touch /go; until ! ps | grep -q '[u]ntil test'; do :; done; exit 4"))
    assert result.code == 4
    assert host.spawner_pid() == spawner


async def test_an_exec_is_killed_after_its_timeout_with_or_without_a_client(host: RuntimeHost) -> None:
    call = host.stub.ExecContainer(iter(inputs(*sh("echo up; exec sleep 1000"), timeout_seconds=0.3)))
    seen = [output async for output in call]
    assert seen[-1].end == pb.ExecEnd(exit_code=137, timed_out=True)
    call = host.stub.ExecContainer(iter(inputs("sleep", "1000", timeout_seconds=0.3, detach=True)))
    await host.gone((await call.read()).pid)
    with pytest.raises(InvalidArgument):
        await execute(host, "true", timeout_seconds=-1)


# What it cannot reach


async def test_only_standard_streams_are_open(host: RuntimeHost) -> None:
    result = await execute(host, "ls", "/proc/self/fd")
    assert result.stdout.split() == [b"0", b"1", b"2", b"3"]  # 3 is ls's own


@pytest.mark.parametrize("number", range(3, 24))
async def test_no_runtime_descriptor_allows_an_escape(host: RuntimeHost, number: int) -> None:
    # CVE-2024-21626
    for step in ("", "/..", "/../../.."):
        assert (await execute(host, "pwd", dir=f"/proc/self/fd/{number}{step}")).code != 0
        assert (await execute(host, f"/proc/self/fd/{number}{step}/bin/sh", "-c", "true")).code in (126, 127)


async def test_a_container_cannot_inspect_a_process_that_joins_it(host: RuntimeHost) -> None:
    # CVE-2019-5736: whatever is seen through /proc/PID/exe is the container's own program, or nothing.
    inside = Path(f"/proc/{(await host.get('box')).pid}/root")
    spy = (
        "while :; do for p in /proc/[0-9]*; do "
        "exe=$(readlink $p/exe) && case $exe in /bin/*) ;; *) echo $exe >> /seen;; esac; done; done"
    )
    await execute(host, *sh(spy), detach=True)
    for _ in range(60):
        await execute(host, "true")
    assert not (inside / "seen").exists()
