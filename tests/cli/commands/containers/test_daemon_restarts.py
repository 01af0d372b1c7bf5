"""Commands that follow a container, or wait for it, go on when a daemon of the node is restarted under them."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from lib.runtime.own_node import IMAGE, StandaloneNode, own_node

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.timeout(240)]

SCRIPT = "echo before; until [ -e /go ]; do sleep 0.05; done; echo after; exit 3"


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[StandaloneNode]:
    with own_node(tmp_path_factory.mktemp("r")) as node:
        yield node


@contextmanager
def reading(node: StandaloneNode, first: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a command once it has printed its `first` line: it is connected then."""
    with node.host.popen("pyswarm", *words) as command:
        try:
            assert command.stdout is not None
            assert command.stdout.readline() == first
            yield command
        finally:
            command.terminate()


def rest_of(command: subprocess.Popen[str]) -> tuple[str, int]:
    return command.communicate(timeout=120)[0], command.returncode


def restart(node: StandaloneNode, daemon: str) -> None:
    gone = node.process_of(daemon)
    node.host.run("kill", "-KILL", gone.name)
    node.until(lambda: not gone.exists(), f"the {daemon} to end")
    node.until_served()


def test_run_ends_with_the_containers_status_although_the_worker_was_restarted(node: StandaloneNode):
    with reading(node, "before\n", "run", "--name", "attached", IMAGE, "sh", "-c", SCRIPT) as attached:
        restart(node, "worker")
        node.pyswarm("container", "exec", "--detach", "attached", "touch", "/go")
        assert rest_of(attached) == ("after\n", 3)


def test_followed_logs_have_no_gaps_or_duplicates_across_a_runtime_restart(node: StandaloneNode):
    node.pyswarm("run", "--detach", "--name", "followed", IMAGE, "sh", "-c", SCRIPT)
    with reading(node, "before\n", "container", "logs", "--follow", "followed") as logs:
        restart(node, "runtime")
        node.pyswarm("container", "exec", "--detach", "followed", "touch", "/go")
        assert rest_of(logs) == ("after\n", 0)
