"""The version that daemons tell is the package's, and what it takes to look that up stays out of their memory."""

import subprocess
import sys
import tomllib

import pytest
from lib.source import ROOT

from pyswarm.proto.version import VERSION


def test_the_version_is_that_of_the_package():
    assert tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"] == VERSION


@pytest.mark.parametrize(
    ("daemon", "unneeded"),
    [("agent_runtime", {"importlib.metadata", "cryptography"}), ("worker", {"importlib.metadata"})],
)
def test_a_daemon_loads_no_library_that_it_has_no_use_for(daemon: str, unneeded: set[str]):
    script = f"import sys, pyswarm.{daemon}.main; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert unneeded.isdisjoint(loaded)
