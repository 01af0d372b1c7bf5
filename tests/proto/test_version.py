"""Commands print the built version, and daemons do not load the libraries for looking it up."""

import subprocess
import sys

import pytest

from pyswarm.proto.version import VERSION

pytestmark = pytest.mark.long


@pytest.mark.parametrize("module", ["cli.main", "agent_runtime.oci.main"])
def test_a_command_prints_the_built_version(module: str):
    script = f"from pyswarm.{module} import main; main()"
    result = subprocess.run([sys.executable, "-c", script, "--version"], capture_output=True, text=True, check=True)
    assert result.stdout.partition(" version ")[2].split()[0] == VERSION
    assert "unknown" not in VERSION


@pytest.mark.parametrize(
    ("daemon", "unneeded"),
    [("agent_runtime", {"importlib.metadata", "cryptography"}), ("worker", {"importlib.metadata"})],
)
def test_a_daemon_loads_no_library_that_it_has_no_use_for(daemon: str, unneeded: set[str]):
    script = f"import sys, pyswarm.{daemon}.main; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert unneeded.isdisjoint(loaded)
