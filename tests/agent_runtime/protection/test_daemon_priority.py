"""Daemons are moved into their own cgroup only if no service manager or administrator has chosen one."""

import pytest

from pyswarm.agent_runtime.protection.daemon_priority import may_be_moved


@pytest.mark.parametrize(
    ("proc_cgroup", "controller", "expected"),
    [
        ("0::/", "", True),
        ("0::/user.slice/user-1000.slice/session-3.scope", "", True),
        ("0::/system.slice/pyswarmd.service", "", False),
        ("0::/system.slice/docker-0123.scope", "", False),
        ("0::/pyswarm.daemons", "", False),
        ("2:cpu,cpuacct:/\n1:memory:/limited\n0::/", "cpu", True),
        ("2:cpu,cpuacct:/throttled\n1:cpuset:/\n0::/", "cpu", False),
        ("2:cpu,cpuacct:/\n1:name=systemd:/system.slice/pyswarmd.service", "cpu", False),
        ("", "cpu", False),
    ],
)
def test_only_an_unmanaged_process_may_be_moved(proc_cgroup: str, controller: str, *, expected: bool):
    assert may_be_moved(proc_cgroup, controller=controller) is expected
