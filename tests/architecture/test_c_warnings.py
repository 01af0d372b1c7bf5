"""The parts in C compile without warnings. setup.py tolerates them, since a user's compiler may know more."""

import subprocess
import sysconfig
from pathlib import Path

import pytest
from lib.harness.prerequisites_plugin import needs_c_extensions

from pyswarm.proto.packages import PACKAGES

ROOT = Path(__file__).parents[2]
SOURCES = sorted(source for package in PACKAGES for source in (ROOT / package).rglob("*.c"))


@pytest.mark.long
@needs_c_extensions
@pytest.mark.parametrize("source", SOURCES, ids=lambda source: source.name)
def test_a_c_file_compiles_without_warnings(source: Path, tmp_path: Path) -> None:
    flags = ["-O2", "-Wall", "-Wextra", "-Werror", f"-I{sysconfig.get_path('include')}"]
    compiled = subprocess.run(["gcc", *flags, "-c", source, "-o", tmp_path / "o"], capture_output=True, text=True)
    assert compiled.returncode == 0, compiled.stderr
