"""A node gets its part of the lock, and generated code that the lowest allowed libraries take."""

import hashlib
import re
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from lib.installation.wheels import make_wheel
from lib.source_checks.source import ROOT

from pyswarm.deploy.package.bundle.runtime import LINUX_MARKER
from pyswarm.deploy.package.locked import node_requirements, select_requirements


def test_a_node_gets_what_its_libraries_need_and_nothing_of_the_tests():
    part = node_requirements(ROOT)
    names = set(re.findall(r"^([\w-]+)==\S+ \\\n    --hash", part, re.MULTILINE))
    assert {"pyyaml", "aiohttp", "yarl", "idna", "pycparser", "typing-extensions"} <= names
    assert names.isdisjoint({"mypy", "docker", "dockerfile", "testcontainers", "pytest", "grpcio-tools", "setuptools"})


def test_a_dependency_missing_from_the_lock_file_is_reported():
    with pytest.raises(ValueError, match=r"lacks new-one\. Run `make lock`"):
        select_requirements("click==8\n    # via x\n", ["click>=8", "New_One>=1"])


def test_wheels_are_generated_by_the_tools_of_the_lowest_grpcio():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    (lowest,) = (each.partition(">=")[2] for each in project["project"]["dependencies"] if each.startswith("grpcio>"))
    assert f"grpcio-tools=={lowest}.0" in project["build-system"]["requires"]


def test_the_nodes_requirements_have_only_the_marker_that_a_build_on_macos_removes():
    markers = set(re.findall(r"^\S+( ; .*) \\$", node_requirements(ROOT, ["[dns]"]), re.MULTILINE))
    assert markers == {LINUX_MARKER}


def write_wheel(folder: Path, name: str, version: int, metadata: str) -> str:
    """Return the wheel's entry in a lock file."""
    content = make_wheel(name, str(version), metadata=metadata)
    (folder / f"{name}-{version}-py3-none-any.whl").write_bytes(content)
    return f"{name}=={version} --hash=sha256:{hashlib.sha256(content).hexdigest()}\n"


@pytest.mark.long
def test_make_installs_the_locked_version_of_a_library_that_is_needed_with_an_extra(tmp_path: Path):
    lock = write_wheel(tmp_path, "login", 1, "Requires-Dist: tokens[crypto]")
    lock += write_wheel(tmp_path, "tokens", 1, "Provides-Extra: crypto")
    write_wheel(tmp_path, "tokens", 2, "Provides-Extra: crypto")
    (tmp_path / "lock").write_text(lock)
    # A new environment has the distribution's pip, as on the first `make`.
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "venv"], check=True)
    rule = f"install-lock: ; $(PIP_INSTALL) --no-index --find-links {tmp_path} -r {tmp_path}/lock"
    subprocess.run(["make", "--eval", rule, "install-lock", f"PY={tmp_path}/venv/bin/python"], cwd=ROOT, check=True)
    assert [found.name for found in tmp_path.glob("venv/lib/*/site-packages/tokens-*")] == ["tokens-1.dist-info"]
