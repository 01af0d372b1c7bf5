"""`.env` and `env_file` mean what they do in `docker stack deploy`. A `.env` that would matter is refused."""

import os
import re
from pathlib import Path
from typing import Any

import pytest


def config(pyswarm: Any, folder: Path, keys: str, *options: str, **environment: str) -> Any:
    (folder / "s.yaml").write_text(f"services:\n  a: {{image: a, {keys}}}\n  b: {{image: b, {keys}}}\n")
    result = pyswarm.run("stack", "config", "-c", str(folder / "s.yaml"), *options, **environment)
    assert result.status == 0, result.err
    return result


@pytest.mark.parametrize("command", [("deploy", "shop"), ("plan", "shop"), ("config",)])
def test_a_dot_env_that_would_change_a_value_is_refused(pyswarm: Any, tmp_path: Path, command: tuple[str]) -> None:
    (tmp_path / ".env").write_text("KEY=private\nUNUSED=1\n")
    (tmp_path / "s.yaml").write_text("services: {a: {image: a, environment: ['K=${KEY:-changeme}']}}")
    error = pyswarm.fails("stack", *command, "-c", str(tmp_path / "s.yaml"))
    assert f"{tmp_path}/.env sets KEY," in error
    assert "private" not in error

    remedies = re.findall(r"--env-file ([^`]+)`", error)
    outputs = [config(pyswarm, tmp_path, "user: '${KEY:-changeme}'", "--env-file", file).out for file in remedies]
    assert [("private" in text, "changeme" in text) for text in outputs] == [(True, False), (False, True)]


@pytest.mark.parametrize(
    "keys",
    [
        "user: '${KEY-published}'",
        "user: '${KEY:+on}'",
        "user: '${KEY:?}'",
        "user: $KEY",
        "user: '${EMPTY-default}'",
        "environment: [KEY]",
        "env_file: [{path: app.env}]",
        "ports: ['${ADDRESS:-0.0.0.0}:80:80']",
        "deploy: {replicas: '${KEY:-1}'}",
    ],
)
def test_every_use_of_such_a_variable_is_refused(pyswarm: Any, tmp_path: Path, keys: str) -> None:
    (tmp_path / ".env").write_text("KEY=private\nEMPTY=\nADDRESS=127.0.0.1\n")
    (tmp_path / "app.env").write_text("PASSWORD=${KEY:-changeme}\n")
    (tmp_path / "s.yaml").write_text(f"services: {{a: {{image: a, {keys}}}}}")
    assert "/.env sets" in pyswarm.fails("stack", "config", "-c", str(tmp_path / "s.yaml"))


def test_dot_env_is_passed_over_where_compose_would_give_the_same(pyswarm: Any, tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("KEY=private\nPORT='80'\n")
    (tmp_path / "other.env").write_text("A=1\n")
    assert config(pyswarm, tmp_path, "user: '${PORT:-80}'").err == ""
    assert config(pyswarm, tmp_path, "user: '${KEY:-a}'", KEY="b").err == ""
    for file in (".env", "other.env"):
        assert config(pyswarm, tmp_path, "user: '${KEY:-a}'", "--env-file", str(tmp_path / file)).err == ""


def test_a_virtual_environment_called_dot_env_is_passed_over(pyswarm: Any, tmp_path: Path) -> None:
    (tmp_path / ".env").mkdir()
    assert config(pyswarm, tmp_path, "user: '${KEY:-a}'").err == ""


@pytest.mark.parametrize("kind", ["pipe", "malformed", "binary"])
def test_an_unreadable_dot_env_stops_only_a_file_with_unset_variables(pyswarm: Any, tmp_path: Path, kind: str) -> None:
    path = tmp_path / ".env"
    if kind == "pipe":
        os.mkfifo(path)
    else:
        path.write_bytes(b"KEY='open\n" if kind == "malformed" else b"KEY=\xff\n")
    assert config(pyswarm, tmp_path, "user: '${KEY:-a}'", KEY="b").err == ""
    assert "/.env may set KEY" in pyswarm.fails("stack", "config", "-c", str(tmp_path / "s.yaml"))


@pytest.mark.parametrize("value", ["tulip # note", '"tulip"', "'tulip'", "tulip  ", "${FLOWER}"])
def test_a_value_that_compose_reads_differently_causes_one_warning(pyswarm: Any, tmp_path: Path, value: str) -> None:
    (tmp_path / "app.env").write_text(f"FLOWER=tulip\nPASSWORD={value}\nHASH=$2y$05$abc\nURL=a#b\n")
    result = config(pyswarm, tmp_path, "env_file: app.env", "--env-file", str(tmp_path / "app.env"))
    (warning,) = result.err.splitlines()
    assert "variable PASSWORD is taken literally from app.env" in warning
    assert "tulip" not in warning
    assert "(also" not in warning


@pytest.mark.parametrize(
    "keys",
    [
        "env_file: [{path: app.env}]",
        "env_file: [{path: app.env, format: raw}]",
        "env_file: app.env, environment: {PASSWORD: other}",
        "env_file: [app.env, later.env]",
    ],
)
def test_a_value_that_is_not_ambiguous_causes_no_warning(pyswarm: Any, tmp_path: Path, keys: str) -> None:
    (tmp_path / "app.env").write_text("PASSWORD=tulip # note\n")
    (tmp_path / "later.env").write_text("PASSWORD=rose\n")
    assert config(pyswarm, tmp_path, keys).err == ""


def test_a_file_that_only_compose_can_read_is_refused_with_the_long_syntax(pyswarm: Any, tmp_path: Path) -> None:
    (tmp_path / "app.env").write_text("export A=1\n")
    (tmp_path / "s.yaml").write_text("services: {a: {image: a, env_file: app.env}}")
    assert "`- path: app.env`" in pyswarm.fails("stack", "config", "-c", str(tmp_path / "s.yaml"))
