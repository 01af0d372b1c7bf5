"""How `slice:prefix:name` maps to a systemd scope, and limits to its properties."""

import pytest

from pyswarm.agent_runtime.bundle import cgroup_files
from pyswarm.agent_runtime.bundle.spec_linux import CpuLimit, MemoryLimit, PidsLimit, Resources
from pyswarm.agent_runtime.bundle.validate import InvalidConfig
from pyswarm.agent_runtime.kernel.systemd import NO_LIMIT
from pyswarm.agent_runtime.oci.scope import Scope, directory_of, properties, scope_of


@pytest.mark.parametrize(
    ("wanted", "name", "slice_name"),
    [
        pytest.param("system.slice:docker:4f", "docker-4f.scope", "system.slice", id="Docker's"),
        pytest.param("machine.slice:libpod:4f", "libpod-4f.scope", "machine.slice", id="podman's"),
        pytest.param("::4f", "4f.scope", "system.slice", id="only a name"),
        pytest.param("", "pyswarm-oci-c1.scope", "system.slice", id="nothing"),
    ],
)
def test_a_scope_is_named_by_its_path(wanted: str, name: str, slice_name: str) -> None:
    assert scope_of(wanted, "c1") == Scope(name, slice_name)


@pytest.mark.parametrize("wanted", ["/docker/4f", "a:b", "system:docker:4f", "system.slice:docker:", "a.slice:b:../c"])
def test_an_invalid_scope_path_is_refused(wanted: str) -> None:
    with pytest.raises(InvalidConfig, match=r"linux\.cgroupsPath"):
        scope_of(wanted, "c1")


@pytest.mark.parametrize(
    ("name", "folder"),
    [("system.slice", "system.slice"), ("a-b-c.slice", "a.slice/a-b.slice/a-b-c.slice"), ("-.slice", "")],
)
def test_a_slice_is_nested_according_to_its_name(name: str, folder: str) -> None:
    assert directory_of(name) == folder


def test_the_scopes_properties_match_the_written_limits() -> None:
    resources = Resources(
        memory=MemoryLimit(limit=1 << 26, swap=1 << 27), pids=PidsLimit(limit=-1),
        cpu=CpuLimit(quota=50_000, period=100_000, shares=1024, cpus="0-2,9"),
    )  # fmt: skip
    unit_properties = dict(properties(cgroup_files.v2_files(resources)))
    assert unit_properties == {
        "MemoryMax": ("t", 1 << 26), "MemorySwapMax": ("t", 1 << 26), "TasksMax": ("t", NO_LIMIT),
        "CPUWeight": ("t", 100), "CPUQuotaPerSecUSec": ("t", 500_000), "CPUQuotaPeriodUSec": ("t", 100_000),
        "AllowedCPUs": ("ay", b"\x07\x02"),
    }  # fmt: skip


def test_no_quota_is_no_limit() -> None:
    unit_properties = dict(properties(cgroup_files.v2_files(Resources(cpu=CpuLimit(quota=-1, period=50_000)))))
    assert unit_properties["CPUQuotaPerSecUSec"] == ("t", NO_LIMIT)
