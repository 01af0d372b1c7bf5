"""A daemon's socket admits the group that another socket admits, and nobody else."""

import os
import stat
from pathlib import Path

import pytest

from pyswarm.common.daemon.socket_access import copy_group_access


@pytest.mark.parametrize(
    ("before", "source_mode", "after"), [(0o600, 0o660, 0o660), (0o660, 0o640, 0o600), (0o640, 0o600, 0o640)]
)
def test_the_groups_access_follows_the_source(tmp_path: Path, before: int, source_mode: int, after: int) -> None:
    for name, mode in (("socket", before), ("source", source_mode)):
        (tmp_path / name).touch()
        (tmp_path / name).chmod(mode)
    copy_group_access(tmp_path / "socket", source=tmp_path / "source")
    assert stat.S_IMODE((tmp_path / "socket").stat().st_mode) == after


def test_access_that_is_withdrawn_meanwhile_is_withdrawn_here_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    socket, source = tmp_path / "socket", tmp_path / "source"
    socket.touch(0o600)
    source.touch()
    source.chmod(0o660)
    monkeypatch.setattr(os, "chown", lambda *_: source.chmod(0o600))
    copy_group_access(socket, source=source)
    assert stat.S_IMODE(socket.stat().st_mode) == 0o600
