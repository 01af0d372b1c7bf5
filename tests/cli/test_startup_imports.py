"""Startup cost: everyday commands import little, because imports are nearly all of their time (`make bench-cli`)."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest
from lib.fakes.control import FakeControl, serving, serving_control
from lib.specs.builders import a_node, a_service

from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.main import cli
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import local_pb2, local_pb2_grpc, runtime_pb2, runtime_pb2_grpc

HEAVY = {"cryptography", "uvloop", "pysyncobj", "yaml", "pyswarm.common.rpc.server"}
"""What only managers, certificates and stack files need."""

UNUSED_BY_READS = HEAVY | {"asyncio", "grpc", "ssl", "logging", "subprocess", "google.protobuf.text_format"}
UNUSED_BY_HELP = UNUSED_BY_READS | {"google.protobuf"}

RUN_AND_LIST_IMPORTS = """
import os, sys
from pyswarm.cli.launcher import main

def exit_with_list(status, exit=os._exit):
    print(*sys.modules, file=sys.stderr, flush=True)
    exit(status)

def on_event(event, _):
    if event == "socket.__new__":  # on a busy machine, grpcio would take over
        sys.modules["pyswarm.cli.transport.channel"].HANDSHAKE_SECONDS = 60

os._exit = exit_with_list
sys.addaudithook(on_event)
main()
"""


class Runtime(runtime_pb2_grpc.RuntimeServicer):
    async def ListContainers(self, request: Any, context: Any) -> Any:
        config = runtime_pb2.ContainerConfig(image="shop:1", restartable=True)
        container = runtime_pb2.Container(id="a" * 64, config=config, state=runtime_pb2.CONTAINER_RUNNING)
        return runtime_pb2.ListContainersResponse(containers=[container])


class Worker(local_pb2_grpc.LocalServicer):
    async def ListOwnContainers(self, request: Any, context: Any) -> Any:
        return local_pb2.ListOwnContainersResponse(containers=[local_pb2.StandaloneContainer(id="a" * 64)])


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    paths, control = NodePaths(tmp_path_factory.mktemp("node")), FakeControl()
    control.add(a_node("n1"), a_service("web", replicas=0))
    with (
        serving_control(paths.manager_socket, control),
        serving(paths.runtime_socket, lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(Runtime(), server)),
        serving(paths.worker_socket, lambda server: local_pb2_grpc.add_LocalServicer_to_server(Worker(), server)),
    ):
        yield paths.root


def imports_of(*words: str, expected: str, **environment: str) -> set[str]:
    command = [sys.executable, "-c", RUN_AND_LIST_IMPORTS, *words]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert expected in done.stdout
    assert "pyswarm.cli.main" in done.stderr, "the launcher did not skip the interpreter's teardown"
    return set(done.stderr.split())


def own(modules: set[str]) -> list[str]:
    """Only our own modules are counted: the number of the others depends on the versions of Python and libraries."""
    return sorted(name for name in modules if name.startswith("pyswarm."))


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "expected", "modules_max"), [("service ls", "web", 85), ("node ls", "n1", 90), ("ps -a", "shop:1", 86)]
)
def test_an_everyday_command_imports_little(root: Path, line: str, expected: str, modules_max: int) -> None:
    modules = imports_of("--root", str(root), *line.split(), expected=expected)
    assert modules & UNUSED_BY_READS == set()
    assert ("pyswarm.proto.v1.runtime_pb2" in modules) == line.startswith("ps")
    assert len(own(modules)) <= modules_max


@pytest.mark.long
def test_up_does_not_import_what_only_some_projects_need() -> None:
    modules = imports_of("up", "--help", expected="Compose project")
    features = ("cli.client.storage.volumes", "cli.library.projects.running.exits", "common.docker_api.container_state")
    assert "pyswarm.cli.library.up.attempt" in modules
    assert modules & {"cryptography", *(f"pyswarm.{name}" for name in features)} == set()


def test_help_imports_little() -> None:
    modules = imports_of("--help", expected="Manage services")
    assert modules & (UNUSED_BY_HELP | {"msgspec"}) == set()
    assert len(own(modules)) <= 19


@pytest.mark.long
@pytest.mark.parametrize(
    ("typed", "expected", "modules_max"),
    [
        ("", "service", 19),
        ("service ", "rollback", 25),
        ("service create --", "--replicas", 71),
        ("run --", "--rm", 56),
    ],
)
def test_completion_imports_little(typed: str, expected: str, modules_max: int) -> None:
    variables = {"COMP_WORDS": f"pyswarm {typed}", "COMP_CWORD": str(len(typed.split(" ")))}
    modules = imports_of(expected=expected, _PYSWARM_COMPLETE="bash_complete", **variables)
    assert modules & UNUSED_BY_HELP == set()
    assert len(own(modules)) <= modules_max


@pytest.mark.long
def test_other_read_only_commands_import_nothing_heavy() -> None:
    names = ("networks.network", "images.image", "stacks.stack", "volumes.volume", "services.ps")
    names += ("info", "monitoring.events")
    script = f"import sys, {', '.join(f'pyswarm.cli.commands.{name}' for name in names)}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert set(loaded.stdout.split()) & HEAVY == set()


@pytest.mark.long
def test_commands_that_take_no_file_do_not_import_the_compose_reader() -> None:
    names = ("stacks.history", "stacks.releases", "stacks.remove", "services.changes")
    script = f"import sys, {', '.join(f'pyswarm.cli.commands.{name}' for name in names)}; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert "pyswarm.cli.compose" not in loaded.stdout.split()


@pytest.mark.parametrize(
    "name",
    [
        "service",
        "stack",
        "network",
        "container",
        "image",
        "builder",
        "volume",
        "node",
        "proxy",
        "route",
        "compose",
        "secret",
        "config",
        "context",
        "migrate",
    ],
)
def test_the_summary_of_a_lazy_command_is_the_first_sentence_of_its_help(name: str) -> None:
    context = click.Context(cli)
    group = cli.get_command(context, name)
    assert isinstance(group, CommandGroup)
    for word, summary in group.commands.items():
        command = group.get_command(context, word)
        assert command is not None
        assert (summary.get_short_help_str(999), summary.hidden) == (command.get_short_help_str(999), command.hidden)
