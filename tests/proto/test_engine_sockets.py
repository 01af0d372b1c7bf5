"""Whether a container has this node's socket mounted, and not another file whose path ends the same way."""

import subprocess
from pathlib import Path

import pytest
from lib.util.private_mounts import private_mounts

from pyswarm.common.daemon.engine_sockets import is_mounted


@pytest.mark.kernel
def test_the_socket_of_another_node_on_the_machine_does_not_count(tmp_path: Path) -> None:
    ours, theirs, target = tmp_path / "docker.sock", tmp_path / "other/docker.sock", tmp_path / "a target"
    theirs.parent.mkdir()
    with private_mounts():
        subprocess.run(["mount", "-t", "tmpfs", "none", theirs.parent], check=True)
        for file in (ours, theirs, target):
            file.touch()
        subprocess.run(["mount", "--bind", theirs, target], check=True)
        with subprocess.Popen(["cat"], stdin=subprocess.PIPE):
            assert (is_mounted(ours), is_mounted(theirs)) == (False, True)
