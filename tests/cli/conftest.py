"""The command line against a control API in memory, on a real socket."""

import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from click.testing import CliRunner
from lib.fakes.control import FakeControl, serving_control

from pyswarm.cli.main import cli
from pyswarm.proto.paths import NodePaths


@pytest.fixture(autouse=True)
def _nothing_is_ignored() -> Iterator[None]:
    """`nohup` or a background script may start the tests with signals ignored, and commands would inherit that."""
    defaults = {signal.SIGINT: signal.default_int_handler, signal.SIGHUP: signal.SIG_DFL}
    before = {number: signal.signal(number, handler) for number, handler in defaults.items()}
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@dataclass(frozen=True)
class CommandResult:
    """What a command printed, and its exit status."""

    status: int
    out: str
    err: str


class CommandLine:
    """`run("node", "ls")` is `pyswarm node ls` on a node whose files are under `paths.root`."""

    def __init__(self, root: Path) -> None:
        self.paths = NodePaths(root)

    def run(self, *words: str, input: str | bytes | None = None, **environment: str) -> CommandResult:
        done = CliRunner().invoke(cli, ["--root", str(self.paths.root), *words], input=input, env=environment)
        if done.exception is not None and not isinstance(done.exception, SystemExit):
            raise done.exception
        return CommandResult(done.exit_code, done.stdout, done.stderr)

    def ok(self, *words: str, input: str | bytes | None = None, **environment: str) -> str:
        result = self.run(*words, input=input, **environment)
        assert result.status == 0, result
        return result.out

    def fails(self, *words: str, **environment: str) -> str:
        result = self.run(*words, **environment)
        assert result.status == 1, result
        return result.err


@pytest.fixture
def pyswarm(tmp_path: Path) -> CommandLine:
    return CommandLine(tmp_path)


@pytest.fixture
def control(pyswarm: CommandLine) -> Iterator[FakeControl]:
    fake = FakeControl()
    with serving_control(pyswarm.paths.manager_socket, fake):
        yield fake
