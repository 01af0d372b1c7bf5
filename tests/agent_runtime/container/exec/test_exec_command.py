"""`pyswarm container exec` as a process of its own, on a terminal and off it."""

import asyncio
import os
import pty
import select
import subprocess
import termios

import pytest
import pytest_asyncio
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import TIMEOUT_SECONDS

pytestmark = [pytest.mark.kernel, pytest.mark.asyncio(loop_scope="module"), pytest.mark.long]


@pytest_asyncio.fixture(loop_scope="module")
async def host(shared_host: RuntimeHost) -> RuntimeHost:
    await shared_host.start("box", "sleep", "1000")
    return shared_host


async def test_input_output_and_exit_status_pass_through(host: RuntimeHost) -> None:
    data = os.urandom(300_000)
    assert await host.command("exec", "-i", "box", "cat", data=data) == (0, data, b"")
    assert await host.command("exec", "box", "sh", "-c", "echo no >&2; exit 42") == (42, b"", b"no\n")
    assert (await host.command("exec", "box", "/etc"))[0] == 126
    assert (await host.command("exec", "box", "missing"))[0] == 127


async def test_an_interactive_shell_works_and_the_detach_keys_detach(host: RuntimeHost) -> None:
    master, slave = pty.openpty()
    before = termios.tcgetattr(slave)
    words = (*host.pyswarm, "container", "exec", "-it", "box", "sh")
    client = subprocess.Popen(words, stdin=slave, stdout=slave, stderr=slave)  # noqa: ASYNC220
    try:
        os.write(master, b"test -t 0 && echo is $((6 * 7))\n")
        seen = b""
        os.set_blocking(master, False)
        while b"is 42\r\n" not in seen:
            ready, _, _ = await asyncio.to_thread(select.select, [master], [], [], TIMEOUT_SECONDS)
            assert ready, seen
            seen += os.read(master, 4096)
        assert len(host.cgroups.processes("box")) == 2
        os.write(master, b"\x10\x11")
        assert await asyncio.to_thread(client.wait, TIMEOUT_SECONDS) == 0
        assert termios.tcgetattr(slave) == before
        assert len(host.cgroups.processes("box")) == 2, "the shell goes on"
    finally:
        client.kill()
        await asyncio.to_thread(client.wait)
        os.close(master)
        os.close(slave)


async def test_listing_and_stopping(host: RuntimeHost) -> None:
    assert (await host.command("ls", "--format", "{{.ID}} {{.State}}"))[1] == b"box running\n"
    assert await host.command("kill", "box") == (0, b"box\n", b"")
    assert await host.command("wait", "box") == (0, b"137\n", b"")
    assert await host.command("rm", "box") == (0, b"box\n", b"")
