"""Containers' cgroups go below the one that systemd delegates, unless containers already exist elsewhere."""

from pathlib import Path

import pytest

from pyswarm.agent_runtime.kernel.cgroups import manager
from pyswarm.agent_runtime.kernel.cgroups.delegation import CgroupParent, choose_parent, find_parent
from pyswarm.agent_runtime.kernel.cgroups.layout import Layout
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups

GIVEN = "system.slice/pyswarm-cgroup.service"


@pytest.mark.parametrize(
    ("configured", "delegated_root", "is_occupied", "place"),
    [
        pytest.param("pyswarm", GIVEN, False, CgroupParent(f"{GIVEN}/pyswarm", GIVEN), id="systemd hands one over"),
        pytest.param("pyswarm", "", False, CgroupParent("pyswarm"), id="without systemd"),
        pytest.param("pyswarm", GIVEN, True, CgroupParent("pyswarm"), id="containers from before"),
        pytest.param(
            "machines/ours", GIVEN, False, CgroupParent("machines/ours"), id="configured by the administrator"
        ),
    ],
)
def test_all_containers_have_one_parent(configured: str, delegated_root: str, is_occupied: bool, place: CgroupParent):
    assert choose_parent(configured, delegated_root, is_occupied=is_occupied) == place


@pytest.mark.parametrize("proc_cgroup", [f"0::/{GIVEN}\n", f"4:memory:/{GIVEN}\n1:name=systemd:/{GIVEN}\n"])
def test_the_unit_records_the_delegated_cgroup(proc_cgroup: str, tmp_path: Path):
    layout, file = Layout({}, tmp_path / "cgroup"), tmp_path / "proc_cgroup"
    (tmp_path / "cgroup" / GIVEN).mkdir(parents=True)
    assert find_parent("pyswarm", layout, file) == CgroupParent("pyswarm")
    file.write_text(proc_cgroup)
    assert find_parent("pyswarm", layout, file).delegated_root == GIVEN
    (tmp_path / "cgroup/pyswarm/a container").mkdir(parents=True)
    assert find_parent("pyswarm", layout, file) == CgroupParent("pyswarm")


def test_cgroups_created_by_systemd_are_not_written_to(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(manager, "in_user_namespace", lambda: True)
    folders = [tmp_path, *(tmp_path / part for part in ("system.slice", GIVEN, f"{GIVEN}/pyswarm"))]
    for folder in folders:
        folder.mkdir(exist_ok=True)
        (folder / "cgroup.controllers").write_text("cpu io memory pids")
        (folder / "cgroup.subtree_control").write_text("")
    Cgroups(Layout({}, tmp_path), f"{GIVEN}/pyswarm", GIVEN).prepare()
    enabled = [(folder / "cgroup.subtree_control").read_text() for folder in folders]
    assert [bool(text) for text in enabled] == [False, False, True, True]
