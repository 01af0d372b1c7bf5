"""`pip install` of a wheel, the sdist and a git URL gives a whole pyswarm, beside the lowest and newest libraries."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from lib.installation.packages import BuiltPackages
from lib.source_checks.source import ROOT

pytestmark = [pytest.mark.platform, pytest.mark.e2e]

PYTHONS = os.environ.get("PYTHONS", "").split() or [sys.executable]
_PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
OF_EXTRAS = [needed for extra in ("aws", "azure", "dns") for needed in _PROJECT["optional-dependencies"][extra]]
LOWEST = [needed.replace(">=", "==") for needed in (*_PROJECT["dependencies"], *OF_EXTRAS)]
_IMPORT_ALL = """
import importlib, pathlib, pyswarm
top = pathlib.Path(pyswarm.__path__[0])
for file in top.rglob("*.py"):
    needs_other_library = file.stem == "rattler_client" or file.parent == top / "worker/docker/windows"
    if file.stem not in ("__main__", "__init__") and not needs_other_library:
        importlib.import_module(".".join(file.relative_to(top.parent).with_suffix("").parts))
"""


def run(*command: str | Path) -> str:
    done = subprocess.run(command, cwd="/", capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("what", "python", "beside"),
    [
        pytest.param("wheel", PYTHONS[0], LOWEST, id="wheel, lowest"),
        pytest.param("sdist", PYTHONS[len(PYTHONS) // 2], [], id="sdist, newest"),
        pytest.param("git", PYTHONS[-1], [], id="git, newest"),
    ],
)
def test_what_pip_installs_runs_a_lab(
    what: str, python: str, beside: list[str], packages: BuiltPackages, tmp_path: Path
):
    minor = run(python, "-c", "import sys; print(sys.version_info.minor)").strip()
    patterns = {"wheel": f"*-cp3{minor}-*_{os.uname().machine}.whl", "sdist": "pyswarm_cluster-*.tar.gz"}
    source = f"git+file://{ROOT}" if what == "git" else packages.one(patterns[what])
    run(python, "-m", "venv", "--without-pip", tmp_path)
    install = (sys.executable, "-m", "pip", "--python", tmp_path / "bin/python", "install", "--quiet")
    run(*install, source, *beside)
    pyswarm, name = tmp_path / "bin/pyswarm", ("--name", f"pip{os.getpid():x}")
    version = run(pyswarm, "--version").split()[-1]
    assert "unknown" not in version
    assert what == "git" or version == packages.version
    assert list(tmp_path.glob("lib/*/site-packages/pyswarm/deploy/systemd/pyswarmd.service"))
    try:
        shown = run(pyswarm, "lab", "up", *name, "--managers", "1", "--workers", "1")
        assert "Deploying the example ... done" in shown
        assert run(pyswarm, "lab", "exec", *name, "m1", "pyswarm", "node", "ls").count(version) == 2
    finally:
        run(pyswarm, "lab", "down", *name, "--if-exists")
    run(*install, *OF_EXTRAS)
    run(tmp_path / "bin/python", "-c", _IMPORT_ALL)
