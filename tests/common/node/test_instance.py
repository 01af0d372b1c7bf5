"""A machine's instance id and its refusal as a duplicate: what they survive, and what ends them."""

import json
import shutil
from pathlib import Path

import pytest

from pyswarm.common.node import instance
from pyswarm.common.node.instance import Instance, check_not_duplicate
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.paths import NodePaths


def a_machine(root: Path, *, raft_id: str = "r1") -> NodePaths:
    paths = NodePaths(root)
    paths.state.mkdir(parents=True, exist_ok=True)
    paths.node_file.write_text(json.dumps({"node_id": "n1", "role": "manager", "raft_id": raft_id}))
    return paths


def test_the_id_survives_a_restart_but_not_a_copy_of_the_run_directory(tmp_path: Path):
    paths = a_machine(tmp_path / "original")
    first = Instance(paths).id
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    assert Instance(paths).id == first != Instance(NodePaths(tmp_path / "copy")).id


def test_a_refused_machine_takes_a_new_id_and_remembers_until_it_is_accepted(tmp_path: Path):
    paths = a_machine(tmp_path)
    before = Instance(paths).id
    Instance(paths).mark_refused()
    restarted = Instance(paths)
    assert (restarted.is_refused, restarted.id != before) == (True, True)
    with pytest.raises(PermissionDenied, match="copy"):
        check_not_duplicate(paths)
    restarted.mark_accepted()
    check_not_duplicate(paths)


def test_a_reboot_ends_the_id_and_the_refusal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    before = Instance(a_machine(tmp_path))
    before.mark_refused()
    (tmp_path / "boot_id").write_text("another\n")
    monkeypatch.setattr(instance, "_BOOT_ID", tmp_path / "boot_id")
    after = Instance(NodePaths(tmp_path))
    assert (after.is_refused, after.id != before.id) == (False, True)


def test_a_new_membership_ends_the_refusal(tmp_path: Path):
    Instance(a_machine(tmp_path)).mark_refused()
    assert not Instance(a_machine(tmp_path, raft_id="r2")).is_refused
