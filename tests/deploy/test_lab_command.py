"""Argument parsing of `pyswarm lab`. The labs themselves are exercised by every end-to-end test."""

import os
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from pyswarm.common.sudo import sudo_command
from pyswarm.deploy.lab import cli, registry, rootless
from pyswarm.deploy.lab.cli import execute, lab
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.proto.paths import NodePaths


@pytest.mark.parametrize(
    ("words", "name", "command"),
    [
        pytest.param(
            "m1 pyswarm service create --name web image", "lab", "pyswarm service create --name web image", id="a name"
        ),
        pytest.param("--name two m1 pyswarm node ls --help", "two", "pyswarm node ls --help", id="help"),
        pytest.param("m1 -- ls -- -l", "lab", "ls -- -l", id="a separator"),
    ],
)
def test_arguments_after_the_host_belong_to_the_remote_command(words: str, name: str, command: str) -> None:
    meant = execute.make_context("exec", words.split()).params
    assert meant == {"name": name, "host": "m1", "command": tuple(command.split())}


@pytest.mark.parametrize("name", lab.commands)
def test_each_commands_help_ends_with_a_valid_example(name: str) -> None:
    command = lab.commands[name]
    example = command.get_help(click.Context(command)).splitlines()[-1].split()
    assert example[:3] == ["pyswarm", "lab", name]
    command.make_context(name, example[3:])


@pytest.mark.parametrize("command", ["partition", "heal"])
def test_a_host_that_is_off_is_named_as_the_cause(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    stopped = Lab.create("trial", managers=1, workers=0, labs=tmp_path)
    monkeypatch.setattr(cli, "_load", lambda _name: stopped)
    monkeypatch.setenv("SUDO_UID", "1000")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    result = CliRunner().invoke(lab, [command, "m1"])
    start = sudo_command("lab", "up", "--name", "trial")
    assert (result.exit_code, result.output) == (1, f"Error: host m1 is down; `{start}` starts it again\n")


def test_docker_on_a_host_reaches_that_hosts_engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trial = Lab.create("trial", managers=1, workers=1, labs=tmp_path)
    environments: list[dict[str, str]] = []
    monkeypatch.setattr(cli, "_enter", lambda _name: trial)
    monkeypatch.setattr(LabHost, "command", lambda _host, arguments: arguments)
    monkeypatch.setattr(os, "execvpe", lambda _file, _argv, environment: environments.append(environment))

    assert CliRunner().invoke(lab, ["exec", "w1", "docker", "ps"]).exit_code == 0
    assert environments[0]["DOCKER_HOST"] == f"unix://{NodePaths(trial.host('w1').state).docker_socket}"


@pytest.mark.parametrize("name", ["docker-registry", "registry"])
def test_the_registry_is_found_by_either_name(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(RuntimeError, match="dnf install docker-distribution"):
        registry.registry_program()

    (tmp_path / name).touch(mode=0o755)
    assert registry.registry_program() == str(tmp_path / name)


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The caller is an ordinary user. Root's labs are in the folder `root`, and the user's in `pyswarm-lab`."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    for module in (cli, rootless):
        monkeypatch.setattr(module, "LABS", tmp_path / "root")
    return tmp_path


def test_ls_all_lists_the_users_labs_and_those_of_root(home: Path) -> None:
    Lab.create("mine", managers=1, workers=1, labs=home / "pyswarm-lab")
    Lab.create("shared", managers=3, workers=0, labs=home / "root")
    rows = [line.split()[:4] for line in CliRunner().invoke(lab, ["ls", "--all"]).output.splitlines()[1:]]
    assert rows == [["mine", "0/2", "no", "no"], ["shared", "0/3", "no", "yes"]]


def test_a_wrong_name_gets_the_names_of_the_other_labs(home: Path) -> None:
    Lab.create("mine", managers=1, workers=0, labs=home / "pyswarm-lab")
    assert CliRunner().invoke(lab, ["ls"]).output == "Error: no such lab: lab\nChoose one with --name: mine.\n"


def test_an_option_after_the_host_is_not_taken_for_the_command(home: Path) -> None:
    result = CliRunner().invoke(lab, ["exec", "m1", "--name", "mine", "true"])
    assert (result.exit_code, "put --name before" in result.output) == (2, True)


def test_a_lab_of_root_asks_for_sudo(home: Path) -> None:
    Lab.create("lab", managers=1, workers=0, labs=home / "root")
    result = CliRunner().invoke(lab, ["kill", "m1"])
    assert result.exit_code == 1
    assert result.output.startswith("Error: lab lab was started as root\nRun `sudo ")


def test_sudo_does_not_pretend_to_have_removed_a_lab_without_root(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Lab.create("lab", managers=1, workers=0, labs=home / "pyswarm-lab")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setenv("SUDO_USER", "student")
    result = CliRunner().invoke(lab, ["down", "--if-exists"])
    assert result.exit_code == 1
    assert result.output == "Error: lab lab was started without root\nRun the command without sudo.\n"
