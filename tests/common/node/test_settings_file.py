"""Which settings are in force on a node: an error in `config.toml` never takes its containers down."""

import json
import logging
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm.common.node.settings_file import check_settings, effective_settings, load_startup_settings
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import NodePaths


@pytest.fixture
def paths(tmp_path: Path) -> NodePaths:
    paths = NodePaths(tmp_path)
    paths.config_file.parent.mkdir(parents=True)
    return paths


@pytest.fixture(autouse=True)
def _logging(monkeypatch: pytest.MonkeyPatch):
    root = logging.getLogger()
    monkeypatch.setattr(root, "handlers", root.handlers)
    before = root.handlers[:]
    yield
    root.handlers[:] = before


def labels(paths: NodePaths) -> dict[str, str]:
    return dict(load_startup_settings(paths, component="worker").labels)


def test_a_node_keeps_its_last_valid_settings_while_the_file_is_invalid(
    paths: NodePaths, capfd: pytest.CaptureFixture[str]
):
    paths.config_file.write_text('labels = ["disk=ssd"]')
    assert labels(paths) == {"disk": "ssd"}
    for mistaken in ('labels = ["disk=hdd"]\nlog-levle = "debug"', "labels = [disk=hdd]", "labels = 5"):
        paths.config_file.write_text(mistaken)
        assert labels(paths) == {"disk": "ssd"}
        assert "invalid config.toml" in capfd.readouterr().err
        in_force = effective_settings(paths)
        assert in_force.settings["labels"] == ["disk=ssd"]
        assert str(paths.config_file) in in_force.warnings[0]
        assert "keeps the settings" in in_force.warnings[-1]
    paths.config_file.write_text('labels = ["disk=hdd"]')
    assert "restart pyswarmd" in effective_settings(paths).warnings[0]
    assert labels(paths) == {"disk": "hdd"}
    assert effective_settings(paths).warnings == ()


def test_a_key_that_the_first_release_ignored_does_not_stop_a_node_that_is_upgraded(
    paths: NodePaths, capfd: pytest.CaptureFixture[str]
):
    paths.config_file.write_text('labels = ["disk=ssd"]\nregistry-mirrors = ["mirror"]\n')
    assert labels(paths) == {"disk": "ssd"}
    assert "registry-mirrors" in capfd.readouterr().err
    assert labels(paths) == {"disk": "ssd"}


def test_checking_the_settings_reports_all_errors(paths: NodePaths):
    check_settings(paths)
    paths.config_file.write_text("a = 1\nb = 2\n")
    with pytest.raises(InvalidArgument, match=r"config\.toml: .* a\n.* b") as refused:
        check_settings(paths)
    assert refused.value.remedy


def test_settings_apply_even_if_they_cannot_be_saved(paths: NodePaths, monkeypatch: pytest.MonkeyPatch):
    paths.state.parent.mkdir(parents=True)
    paths.state.touch()  # nothing can be made in there
    paths.config_file.write_text('labels = ["disk=ssd"]')
    assert labels(paths) == {"disk": "ssd"}


@pytest.mark.long
def test_the_file_is_checked_before_a_restart(paths: NodePaths):
    """By `pyswarmd --validate`, also while another one runs."""

    def validate() -> tuple[int, str]:
        command = [sys.executable, "-m", "pyswarm.worker.node", "--root", str(paths.root), "--validate"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    paths.config_file.write_text('labels = ["disk=ssd"]')
    assert validate() == (0, f"{paths.config_file} is valid\n")
    paths.config_file.write_text("a = 1\n")
    code, output = validate()
    assert (code, output.splitlines()[0]) == (1, f"{paths.config_file}: unknown setting a")


@pytest.mark.long
@pytest.mark.parametrize(
    "one_shot",
    ["manager.member.bootstrap", "manager.member.restore", "worker.join"],
    ids=["init", "restore", "join"],
)
def test_no_node_is_created_with_an_invalid_file(paths: NodePaths, one_shot: str):
    paths.config_file.write_text("a = 1\n")
    command = [sys.executable, "-m", f"pyswarm.{one_shot}", "--root", str(paths.root)]
    done = subprocess.run(command, input="{}", capture_output=True, text=True, check=False)
    answer = json.loads(done.stdout)
    assert (answer["ok"], answer["code"], answer["message"]) == (
        False,
        "invalid-argument",
        f"{paths.config_file}: unknown setting a",
    )
    assert not paths.state.exists()
