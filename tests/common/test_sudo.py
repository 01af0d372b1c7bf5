"""Advice to use sudo names a program that sudo finds."""

import sys
from pathlib import Path

import pytest

from pyswarm.common import sudo


@pytest.mark.parametrize(
    ("script", "on_secure_path", "expected"),
    [
        ("my env/bin/pyswarm", "my env/bin/pyswarm", "pyswarm"),
        ("my env/libexec/pyswarm", "my env/bin/pyswarm", "pyswarm"),
        ("my env/libexec/pyswarm", "missing", "'{}/my env/bin/pyswarm'"),
        ("my env/bin/pyswarm", "other/pyswarm", "'{}/my env/bin/pyswarm'"),
        ("other/pyswarm", "missing", "{}/other/pyswarm"),
        ("cli/__main__.py", "missing", "'{}/my env/bin/pyswarm'"),
    ],
)
def test_path_is_spelled_out_unless_sudo_finds_the_same_program(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str, on_secure_path: str, expected: str
) -> None:
    for program in (tmp_path / "my env/bin/pyswarm", tmp_path / "other/pyswarm"):
        program.parent.mkdir(parents=True)
        program.touch(0o755)
    (tmp_path / "pyswarm").symlink_to(on_secure_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sudo, "SECURE_PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", [script])
    monkeypatch.setattr(sys, "executable", str(tmp_path / "my env/bin/python3"))

    assert sudo.sudo_command("lab", "a b") == f"sudo {expected.format(tmp_path)} lab 'a b'"
