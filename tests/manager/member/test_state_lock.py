"""Two processes never open one manager's state: the second would truncate the first one's write as torn."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm.manager.member.state_lock import lock_state
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths

HOLDS = """
import sys
from pathlib import Path
from pyswarm.manager.member.state_lock import lock_state
from pyswarm.proto.paths import NodePaths
lock_state(NodePaths(Path(sys.argv[1])))
print("held", flush=True)
sys.stdin.read()
"""


def ended(module: str, root: Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", module, "--root", str(root)]
    return subprocess.run(command, input="{}", capture_output=True, text=True, timeout=60, check=False)


@pytest.mark.long
def test_a_manager_and_a_state_rewrite_exclude_each_other(tmp_path: Path) -> None:
    with subprocess.Popen(
        [sys.executable, "-c", HOLDS, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline() == "held\n"
        for module in ("pyswarm.manager.member.recover", "pyswarm.manager.member.restore"):
            answer = json.loads(ended(module, tmp_path).stdout)
            assert (answer["ok"], answer["code"]) == (False, FailedPrecondition.code)
            assert "another process is using the manager's state" in answer["message"]
        manager = ended("pyswarm.manager.main", tmp_path)
        assert manager.returncode == 1
        assert "another process is using the manager's state" in manager.stderr
        with pytest.raises(FailedPrecondition):
            lock_state(NodePaths(tmp_path))
        another = tmp_path / "another"
        (another / "var/lib").mkdir(parents=True)
        (another / "var/lib/pyswarm").symlink_to(tmp_path / "var/lib/pyswarm")
        with pytest.raises(FailedPrecondition):
            lock_state(NodePaths(another))
        holder.kill()
    lock_state(NodePaths(tmp_path))
