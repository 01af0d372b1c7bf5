"""The logs of daemons that run on and on do not fill the disk."""

from pathlib import Path

import pytest

from pyswarm.worker.supervisor import log_rotation
from pyswarm.worker.supervisor.log_rotation import rotate_if_large


def test_a_log_is_rotated_while_its_daemon_writes_to_it(tmp_path: Path):
    file, before = tmp_path / "pyswarm-worker.log", tmp_path / "pyswarm-worker.log.1"
    with file.open("ab", buffering=0) as daemon:
        daemon.write(b"first\n")
        rotate_if_large(file, bytes_max=6)
        assert not before.exists()
        daemon.write(b"second\n")
        rotate_if_large(file, bytes_max=6)
        assert (file.read_bytes(), before.read_bytes()) == (b"", b"first\nsecond\n")
        daemon.write(b"third line\n")
        rotate_if_large(file, bytes_max=6)
        daemon.write(b"last\n")
    assert (file.read_bytes(), before.read_bytes()) == (b"last\n", b"third line\n")


def test_a_log_that_cannot_be_copied_does_not_grow_either(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    def full(_: Path, to: Path) -> None:
        to.write_bytes(b"half")
        raise OSError("no space left on device")

    monkeypatch.setattr(log_rotation.shutil, "copy", full)
    file = tmp_path / "pyswarm-worker.log"
    file.write_bytes(b"much")
    rotate_if_large(file, bytes_max=1)
    assert [(left.name, left.read_bytes()) for left in tmp_path.iterdir()] == [(file.name, b"")]
