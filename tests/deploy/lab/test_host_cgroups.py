"""The command line that starts a host of a lab without root."""

import re
from pathlib import Path

import pytest

from pyswarm.deploy.lab import cgroups


def test_systemd_run_finds_no_variable_to_expand(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "cgroup.controllers").touch()
    monkeypatch.setattr(cgroups, "CGROUP_ROOT", tmp_path)
    monkeypatch.setattr(cgroups, "rootless_uid", lambda: 1000)

    words = cgroups.with_host_cgroups(["init"], description="a host")

    assert "systemd-run" in words
    assert [word for word in words if re.search(r"^\$|\$[${]", word)] == []
