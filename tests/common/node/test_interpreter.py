"""A Python that cannot run a node is refused before anything is made."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("module", "words"), [("worker.node", []), ("cli.main", ["lab", "up", "--managers", "0"])], ids=["pyswarmd", "lab"]
)
def test_a_python_without_pidfd_is_rejected_with_a_remedy(module: str, words: list[str], tmp_path: Path):
    script = f"import os; del os.pidfd_open; os.geteuid = lambda: 0; from pyswarm.{module} import main; main()"
    command = [sys.executable, "-c", script, *words]
    done = subprocess.run(command, env={"PYSWARM_ROOT": str(tmp_path)}, capture_output=True, text=True, timeout=60)
    assert done.returncode == 1
    assert "was built without os.pidfd_open" in done.stderr
    assert "distribution's own Python" in done.stderr
    assert list(tmp_path.iterdir()) == []
