"""The CLI as a separate process: closed, full and broken streams, other encodings, signals."""

import asyncio
import fcntl
import os
import signal
import struct
import subprocess
import sys
import termios
from pathlib import Path
from typing import IO, Any

import pytest
from lib.specs.builders import a_node, a_service

from pyswarm.cli.client.run import run

COMMAND = [sys.executable, "-c", "from pyswarm.cli.launcher import main; main()"]


def spawn(pyswarm: Any, *words: str | bytes, shell: str = 'exec "$@"', out: Any = subprocess.PIPE, **more: str) -> Any:
    """Run `pyswarm WORDS` by way of a shell that may do something to its streams; `more` variables are set."""
    line = ["sh", "-c", shell, "sh", *COMMAND, "--root", str(pyswarm.paths.root), *words]
    return subprocess.run(line, stdout=out, stderr=subprocess.PIPE, env={**os.environ, **more}, timeout=60, check=False)


@pytest.mark.long
def test_a_command_succeeds_with_closed_standard_streams(pyswarm: Any, control: Any) -> None:
    control.add(a_service("web", replicas=0))
    done = spawn(pyswarm, "service", "scale", "web=0", shell='exec "$@" <&- >&-')
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.long
def test_a_full_disk_is_reported_once(pyswarm: Any, control: Any) -> None:
    done = spawn(pyswarm, "node", "ls", shell='exec "$@" > /dev/full')
    assert (done.returncode, done.stderr) == (1, b"Error: No space left on device\n")


@pytest.mark.long
def test_a_closed_pipe_causes_no_traceback(pyswarm: Any, control: Any) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "wb") as broken:
        done = spawn(pyswarm, "node", "ls", out=broken)
    assert (done.returncode, done.stderr) == (1, b"")


@pytest.mark.long
def test_text_is_utf_8_whatever_the_locale(pyswarm: Any, control: Any) -> None:
    control.add(a_node("n1", labels={"place": "Köln…"}))
    done = spawn(pyswarm, "node", "inspect", "--pretty", "n1", PYTHONIOENCODING="latin-1")
    assert "Köln…".encode() in done.stdout, done


@pytest.mark.long
def test_an_undecodable_name_is_rejected(pyswarm: Any, control: Any) -> None:
    done = spawn(pyswarm, "why", b"\xff")
    assert done.returncode == 1
    assert done.stderr.startswith(b"Error: '\\udcff' is not valid Unicode\n")


@pytest.mark.parametrize(
    ("number", "raised"),
    [(signal.SIGINT, KeyboardInterrupt), (signal.SIGTERM, SystemExit), (signal.SIGHUP, SystemExit)],
)
def test_a_signalled_command_cleans_up(number: int, raised: type[BaseException]) -> None:
    tidied = []

    async def wait() -> None:
        os.kill(os.getpid(), number)
        try:
            await asyncio.Event().wait()
        finally:
            tidied.append(True)

    with pytest.raises(raised) as caught:
        run(wait())
    assert tidied
    assert getattr(caught.value, "code", None) in (None, 128 + number)


FLOOD = """
from pyswarm.cli.client.run import run
async def flood():
    while True:
        print("x" * 100_000, flush=True)
run(flood())
"""


def unread(pipe: IO[bytes]) -> int:
    """Return how many bytes wait in a pipe."""
    (count,) = struct.unpack("i", fcntl.ioctl(pipe, termios.FIONREAD, bytes(4)))
    return int(count)


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_command_exits_even_if_its_output_is_not_read(number: int) -> None:
    with subprocess.Popen([sys.executable, "-c", FLOOD], stdout=subprocess.PIPE) as flood:
        assert flood.stdout is not None
        # Wait until it blocks in the kernel: Python misses a signal that arrives just before.
        while unread(flood.stdout) < fcntl.fcntl(flood.stdout, fcntl.F_GETPIPE_SZ):
            os.sched_yield()
        flood.send_signal(number)
        assert flood.wait(timeout=30) == -number


def test_a_signal_that_was_ignored_before_stays_ignored() -> None:
    async def go_on() -> str:
        os.kill(os.getpid(), signal.SIGHUP)
        await asyncio.sleep(0)
        return "done"

    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        assert run(go_on()) == "done"
    finally:
        signal.signal(signal.SIGHUP, before)


def test_an_error_in_a_task_group_is_raised_unwrapped() -> None:
    async def fail() -> None:
        async with asyncio.TaskGroup():
            raise BrokenPipeError

    with pytest.raises(BrokenPipeError):
        run(fail())


def test_a_group_without_a_subcommand_shows_its_help(pyswarm: Any) -> None:
    result = pyswarm.run("node")
    assert (result.status, result.out) == (0, "")
    assert result.err.startswith("Usage: ")


@pytest.mark.long
def test_a_shell_completes_commands(pyswarm: Any) -> None:
    script = pyswarm.ok("completion", "bash")
    asking = f'{script}\nCOMP_WORDS=(pyswarm node pro) COMP_CWORD=2; _pyswarm_completion "$1"; echo "${{COMPREPLY[@]}}"'
    command = Path(sys.executable).with_name("pyswarm")
    done = subprocess.run(["bash", "-c", asking, "bash", command], capture_output=True, text=True, check=True)
    assert done.stdout == "promote\n", done


def test_the_version_is_shown_without_a_manager(pyswarm: Any) -> None:
    assert " version " in pyswarm.ok("--version")


INTERRUPTED_TWICE = """
import asyncio, atexit, signal, threading
from pyswarm.cli import launcher, main
from pyswarm.cli.client.run import run

def interrupt():
    signal.raise_signal(signal.SIGINT)

async def fail_when_cancelled():
    try:
        await asyncio.Event().wait()
    finally:
        raise OSError

async def wait():
    loop = asyncio.get_running_loop()
    interrupt()
    try:
        await asyncio.Event().wait()
    finally:
        try:
            {second}
        finally:
            print("cleaned up", flush=True)

main.cli.command("twice")(lambda: run(wait()))
launcher.main()
"""


@pytest.mark.long
@pytest.mark.parametrize(
    "second",
    [
        pytest.param("loop.call_soon(interrupt); await fail_when_cancelled()", id="in the loop"),
        pytest.param("main.flush_or_discard_output = interrupt", id="in the last flush"),
        pytest.param("threading._register_atexit(interrupt)", id="while threads end"),
        pytest.param("atexit.register(interrupt)", id="in an exit handler"),
    ],
)
def test_a_second_sigint_causes_no_traceback(pyswarm: Any, second: str) -> None:
    line = [sys.executable, "-c", INTERRUPTED_TWICE.format(second=second), "--root", pyswarm.paths.root, "twice"]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
    assert (done.stdout, done.stderr.strip()) == ("cleaned up\n", ""), done.stderr
    assert done.returncode == 130
