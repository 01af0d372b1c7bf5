"""Where the cgroup of a `pyswarm-oci` container is, in a hierarchy of plain directories."""

from pathlib import Path

import pytest

from pyswarm.agent_runtime.kernel.cgroups import layout
from pyswarm.agent_runtime.oci.cgroup import ContainerCgroup, path_of


def test_a_cgroup_at_the_top_is_inside_the_hierarchy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(layout, "detect", lambda _controllers: layout.Layout({}, tmp_path))
    cgroup = ContainerCgroup.of(path_of("/top", "a"))
    assert cgroup.cgroups.clone_target(cgroup.name) == tmp_path / "top"
