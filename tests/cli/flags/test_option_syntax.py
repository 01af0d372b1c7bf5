"""Docker's option syntax, which scripts use: `--detach=false` and `-c=FILE`."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

from pyswarm.cli.command_classes import Command
from pyswarm.cli.main import cli
from pyswarm.proto.v1 import control_pb2 as pb


@pytest.mark.parametrize("word", ["--detach=true", "--detach=1", "-d"])
def test_a_stack_is_deployed_detached(pyswarm: Any, control: Any, tmp_path: Path, word: str) -> None:
    file = tmp_path / "web.yaml"
    file.write_text("services: {web: {image: web}}")
    words = ["--resolve-image", "never", "--prune=false", "-c", str(file), "s"]
    assert pyswarm.ok("stack", "deploy", word, *words) == "Creating service s_web\n"
    assert not control.last_request(pb.ApplyStackRequest).prune


@pytest.mark.parametrize(
    ("words", "is_read_only"), [(["--read-only=true"], True), (["--read-only", "--read-only=false"], False)]
)
def test_the_last_value_wins(pyswarm: Any, control: Any, words: list[str], is_read_only: bool) -> None:
    pyswarm.ok("service", "create", "-d", "--no-resolve-image", *words, "web")
    assert control.last_request(pb.CreateServiceRequest).spec.task_template.container_spec.read_only is is_read_only


def test_option_values_and_container_arguments_are_left_unchanged(pyswarm: Any, control: Any) -> None:
    words = ["-de", "--init=true", "--env", "--tty=true", "--no-resolve-image", "web", "run", "--init=true"]
    pyswarm.ok("service", "create", *words, INIT="x")
    spec = control.last_request(pb.CreateServiceRequest).spec.task_template.container_spec
    assert (list(spec.env), list(spec.args)) == (["--init=true", "--tty=true"], ["run", "--init=true"])


@pytest.mark.long
@pytest.mark.parametrize("words", ["-d -c=FILE s", "-dc=FILE s", "-dcFILE s", "ac --detach=true -c FILE"])
def test_a_short_flag_accepts_a_value_after_an_equals_sign(
    pyswarm: Any, control: Any, tmp_path: Path, words: str
) -> None:
    file = tmp_path / "web.yaml"
    file.write_text("services: {web: {image: web}}")
    pyswarm.ok("stack", "deploy", "--resolve-image=never", *words.replace("FILE", str(file)).split())
    pyswarm.ok("service", "create", "-dp=80:81", "-e=A=1", "-u=5", "--no-resolve-image", "web", "-e=B=2")
    spec = control.last_request(pb.CreateServiceRequest).spec.task_template.container_spec
    assert (list(spec.env), spec.user, list(spec.args)) == (["A=1"], "5", ["-e=B=2"])


def test_an_invalid_boolean_is_rejected(pyswarm: Any, control: Any) -> None:
    result = pyswarm.run("service", "ls", "--quiet=maybe")
    assert (result.status, control.requests) == (125, []), result
    assert "--quiet" in result.err


def test_every_command_accepts_boolean_values() -> None:
    context = click.Context(cli)
    assert [path for path, command in commands(cli, context) if not isinstance(command, Command)] == []


def commands(group: click.Group, context: click.Context, path: str = "") -> Iterator[tuple[str, click.Command]]:
    """Every command below a group but the lab's, which is none of Docker's."""
    for name in set(group.list_commands(context)) - {"lab"}:
        command = group.get_command(context, name)
        assert command is not None
        if isinstance(command, click.Group):
            yield from commands(command, context, f"{path} {name}")
        else:
            yield f"{path} {name}", command
