"""Fetching xterm.js, with a script in npm's place. tests/package checks what the real npm delivers."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from pyswarm.deploy.package import xterm
from pyswarm.deploy.package.programs import BuildFailed

_DELIVERS = f"""
import pathlib
for name in {list(xterm.FILES.values())}:
    file = pathlib.Path("node_modules", name)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(name)
"""
_FAILS = "raise SystemExit('npm error code EINTEGRITY')"


@pytest.fixture
def terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of the terminal's manifests, on a machine without npm."""
    for name in ("package.json", "package-lock.json"):
        shutil.copy(xterm.TERMINAL / name, tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(xterm, "TERMINAL", tmp_path)
    return tmp_path


def install_npm(folder: Path, source: str) -> None:
    (folder / "npm").write_text(f"#!{sys.executable} -IS\n{source}")
    (folder / "npm").chmod(0o755)


def test_the_lock_file_has_hashes_and_no_addresses():
    text = (xterm.TERMINAL / "package-lock.json").read_text()
    packages = json.loads(text)["packages"]
    wanted = json.loads((xterm.TERMINAL / "package.json").read_text())["dependencies"]
    assert packages.pop("")["dependencies"] == wanted
    assert {name.removeprefix("node_modules/"): each["version"] for name, each in packages.items()} == wanted
    assert all(each["integrity"].startswith("sha512-") for each in packages.values())
    assert "://" not in text


def test_files_are_fetched_once_and_again_when_the_lock_changes(terminal: Path):
    install_npm(terminal, _DELIVERS)
    xterm.fetch(terminal)
    assert {name: (terminal / "xterm" / name).read_text() for name in xterm.FILES} == xterm.FILES

    install_npm(terminal, _FAILS)
    xterm.fetch(terminal)
    (terminal / "package-lock.json").write_text("{}")
    with pytest.raises(BuildFailed, match="EINTEGRITY"):
        xterm.fetch(terminal)
    assert (terminal / "xterm/xterm.js").is_file()


@pytest.mark.parametrize(("npm", "cause"), [(None, "npm is not installed"), (_FAILS, "EINTEGRITY"), ("", "lack")])
def test_a_failed_fetch_is_an_error_unless_it_is_optional(
    npm: str | None, cause: str, terminal: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
):
    if npm is not None:
        install_npm(terminal, npm)
    monkeypatch.setattr(sys, "argv", ["xterm"])
    with pytest.raises(SystemExit, match=cause):
        xterm.main()

    monkeypatch.setattr(sys, "argv", ["xterm", "--optional"])
    xterm.main()
    assert cause in capsys.readouterr().err
    assert not (terminal / "xterm").exists()
