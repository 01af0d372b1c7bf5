"""In which cgroups a container's processes are, in a real kernel."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.runtime.oci_command import OciCommand

from pyswarm.agent_runtime.kernel.cgroups import layout

pytestmark = [pytest.mark.kernel, pytest.mark.long]


@pytest.fixture
def unified() -> Path:
    """The place of the test's containers in cgroup v2."""
    top = layout.detect().unified
    if top is None:
        pytest.skip("the kernel lacks cgroup v2")
    return top / f"pyswarm-oci-test-{os.getpid()}"


@pytest.fixture
def frozen(unified: Path) -> Iterator[Path]:
    """A frozen cgroup that was there before its container, `a`."""
    folder = unified / "a"
    folder.mkdir(parents=True)
    (folder / "cgroup.freeze").write_text("1")
    yield folder
    folder.rmdir()
    unified.rmdir()


def test_a_frozen_cgroup_is_refused_and_stays(oci: OciCommand, frozen: Path) -> None:
    assert "is frozen already" in oci.run("a", "/bin/true").stderr


def test_sharing_a_cgroup_gives_a_warning(oci: OciCommand) -> None:
    oci.start("a", "/bin/sleep", "1000")
    path = f"/pyswarm-oci-test-{os.getpid()}/a"
    done = oci.run("b", "/bin/true", edit=lambda config: config["linux"].update(cgroupsPath=path))
    assert "cgroup is not empty" in done.stderr


def test_a_cgroup_directly_below_the_root_is_joined_and_removed(oci: OciCommand, unified: Path) -> None:
    path = f"{unified.name}-top"
    done = oci.run("a", "/bin/cat", "/proc/self/cgroup", edit=lambda c: c["linux"].update(cgroupsPath=f"/{path}"))
    assert done.returncode == 0, done.stderr
    assert not unified.with_name(path).exists()


def test_exec_joins_the_first_process_where_the_container_has_divided_its_cgroup(
    oci: OciCommand, unified: Path
) -> None:
    oci.start("a", "/bin/sleep", "1000")
    inner = unified / "a/inner"
    inner.mkdir()
    (inner / "cgroup.procs").write_text(str(oci.state("a")["pid"]))
    controller = (unified / "a/cgroup.controllers").read_text().split()[0]
    (unified / "a/cgroup.subtree_control").write_text(f"+{controller}")
    assert "/inner\n" in oci("exec", "a", "cat", "/proc/self/cgroup")


def test_exec_joins_the_requested_cgroup(oci: OciCommand, unified: Path) -> None:
    oci.start("a", "/bin/sleep", "1000")
    memory = layout.detect().v1.get("memory")
    ((memory or unified.parent) / unified.name / "a/inner").mkdir()
    wanted = "memory:inner" if memory else "inner"
    joined = oci("exec", "--cgroup", wanted, "a", "cat", "/proc/self/cgroup").splitlines()
    assert [line.endswith("/inner") for line in joined].count(True) == 1
    assert "no such cgroup in the container" in oci.attempt("exec", "--cgroup", "..", "a", "true").stderr
    assert "no such cgroup in the container" in oci.attempt("exec", "--cgroup", "x:inner", "a", "true").stderr
