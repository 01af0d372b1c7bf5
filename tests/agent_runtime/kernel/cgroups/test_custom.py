"""Tuning and devices on cgroup v2, which a machine with limits in v1 shows only as plain files and as a filter."""

import os
import stat
import subprocess
from pathlib import Path

import pytest

from pyswarm.agent_runtime.bundle import cgroup_files
from pyswarm.agent_runtime.bundle import tuning as tuned
from pyswarm.agent_runtime.kernel.cgroups import custom, layout
from pyswarm.agent_runtime.kernel.cgroups.layout import Layout
from pyswarm.agent_runtime.kernel.cgroups.limits import Limits
from pyswarm.agent_runtime.kernel.cgroups.manager import Cgroups
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import DeviceLimits, Tuning

FILES = {"cpu.weight": "100", "cpu.max": "5000 100000", "cpuset.cpus": "1", "memory.low": "9", "io.max": "8:0 wiops=7"}


def test_resource_tuning_is_written_to_the_v2_files(tmp_path: Path):
    (tmp_path / "p/box").mkdir(parents=True)
    (tmp_path / "cgroup.controllers").write_text("cpuset cpu memory pids")
    for file in ("cgroup.subtree_control", "p/cgroup.subtree_control", "p/io.max", *(f"p/box/{f}" for f in FILES)):
        (tmp_path / file).touch()
    cgroups = Cgroups(Layout({}, tmp_path), "p")
    tuning = Tuning(
        1024, 5000, cpuset_cpus="1", memory_reservation_bytes=9, device_limits=(DeviceLimits("/d", writes=7),)
    )
    resources = tuned.resources_of(tuning, {"/d": (8, 0)})
    custom.tune(cgroups, "box", cgroup_files.v1_files(resources), cgroup_files.v2_files(resources))
    assert {file: (tmp_path / "p/box" / file).read_text() for file in FILES} == FILES
    assert (tmp_path / "p/cgroup.subtree_control").read_text() == "+cpuset"
    assert custom.missing_features(cgroups) == {
        "swap",
        "swappiness",
        "oom-kill-disable",
        "real-time",
        "blkio-weight",
    }


def test_a_cgroup_parent_is_relative_or_absolute_and_never_a_containers_cgroup():
    cgroups = Cgroups(Layout({}, None), "p")
    found = [custom.parent_for(cgroups, wanted) for wanted in ("", "a/b", "/a", "/p", "a-b.slice")]
    assert found == ["p.apart", "p.apart/a/b", "a", "p.apart", "a.slice/a-b.slice"]
    with pytest.raises(InvalidArgument):
        custom.parent_for(cgroups, "/p/box")


@pytest.mark.kernel
@pytest.mark.skipif(layout.detect().version != "hybrid", reason="the kernel lacks the hybrid layout")
def test_the_v2_device_filter_allows_granted_devices(disk_path: Path, monkeypatch: pytest.MonkeyPatch):
    # This hierarchy has no controllers, so it can have no limits.
    monkeypatch.setattr(Cgroups, "enable_controllers", lambda *_: None)
    monkeypatch.setattr(Cgroups, "_decide_files", lambda *_: ())
    cgroups = Cgroups(Layout({}, layout.detect().unified), f"pyswarm-test-v2-{os.getpid()}")
    for minor in (1, 2):
        os.mknod(disk_path / str(minor), stat.S_IFCHR | 0o666, os.makedev(240, minor))
    cgroups.prepare()
    try:
        custom.create_separate(cgroups, "box", cgroups.separate_parent, Limits(), ["c 240:1 r"])
        words = ("sh", "-c", 'echo 0 > "$0/cgroup.procs"; cat 1 2 /dev/null', str(cgroups.clone_target("box")))
        stderr = subprocess.run(words, cwd=disk_path, capture_output=True, text=True, check=False, timeout=10).stderr
    finally:
        cgroups.remove("box")
        (cgroups.layout.unified / cgroups.parent).rmdir()
    assert stderr.splitlines() == ["cat: 1: No such device or address", "cat: 2: Operation not permitted"]
