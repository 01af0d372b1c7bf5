"""A sudo user follows the README on a booted machine, which afterwards differs only by what the lab's guide names.

The tests of each machine run in this order. They test HEAD, or the commit in README_COMMIT, and not the work tree.
"""

import os
from collections.abc import Iterator

import pytest
from lib.vm.leftovers import undocumented_leftovers
from lib.vm.machine_state import differences, record_state
from lib.vm.workstation import CLONE, Workstation, booted_workstation

pytestmark = [pytest.mark.vm, pytest.mark.kernel]

MOUNT_OF_TMP = {"bookworm": "/", "trixie": "/tmp"}
MAKE_LAB = "sudo make lab MANAGERS=1 WORKERS=0"
KERNEL_TESTS = (
    "tests/agent_runtime/kernel/test_mounts.py",
    "tests/agent_runtime/kernel/cgroups/test_manager.py",
    "tests/agent_runtime/image/test_web_image_runs.py",
    "tests/agent_runtime/container/mounts/test_limited_layer.py",
    "tests/worker/kernel/test_rtnetlink.py",
    "tests/worker/secrets/test_secret_files.py",
    "tests/deploy/test_interrupted_lab.py",
)
UNCHANGED_BY_A_RUNNING_LAB = ("mount", "link", "route", "firewall", "resolver")


@pytest.fixture(scope="module", params=MOUNT_OF_TMP)
def workstation(request) -> Iterator[Workstation]:
    suite = request.param
    commit = os.environ.get("README_COMMIT", "HEAD")
    with booted_workstation(suite=suite, commit=commit) as workstation:
        mount = workstation.type("findmnt --noheadings --output TARGET,PROPAGATION --target /tmp")
        assert mount.split() == [MOUNT_OF_TMP[suite], "shared"]
        assert workstation.type("sudo stat --file-system --format %T /sys/fs/cgroup") == "cgroup2fs\n"
        record_state(workstation.machine)
        yield workstation


def test_ctrl_c_while_packages_are_installed_leaves_nothing(workstation):
    workstation.type(MAKE_LAB, fails=True, ctrl_c_when="test -e /usr/bin/docker-registry")
    assert undocumented_leftovers(workstation.machine) == []


def test_after_ctrl_c_while_a_host_boots_lab_down_leaves_nothing(workstation):
    workstation.type(MAKE_LAB, fails=True, ctrl_c_when="pgrep --full '[l]ab/init.py'")
    workstation.type("sudo make lab-down")
    assert undocumented_leftovers(workstation.machine) == []


def test_the_lab_comes_up_and_changes_neither_mounts_nor_the_network(workstation):
    try:
        output = workstation.type(MAKE_LAB)
    finally:  # such a change also explains a failure
        changes = [str(each) for each in differences(workstation.machine) if each.kind in UNCHANGED_BY_A_RUNNING_LAB]
        assert changes == []
    assert "lab lab is up" in output
    assert "Warning" not in output.partition("Booting the hosts")[2]  # before that, make warns that npm is missing


def test_the_example_is_deployed_and_its_url_answers(workstation):
    workstation.deploy_example()


def test_a_host_resolves_names_through_systemd_resolved(workstation):
    # systemd-resolved answers for such names itself, and the machine reaches no other server.
    lookup = "busybox nslookup -type=a shop.localhost"
    assert "Address: 127.0.0.1" in workstation.type(f"sudo {CLONE}/.venv/bin/pyswarm lab exec m1 {lookup}")


def test_make_test_and_lab_down_leave_nothing(workstation):
    assert " passed" in workstation.type(f"sudo make test TESTS='{' '.join(KERNEL_TESTS)}'")
    workstation.type("sudo make lab-down")
    assert undocumented_leftovers(workstation.machine) == []


def test_ctrl_c_while_a_test_has_a_lab_leaves_nothing(workstation):
    host_runs = "ls -d /sys/fs/cgroup/pyswarm-lab/*/"
    workstation.type("sudo make test TESTS=tests/e2e/test_journey.py", fails=True, ctrl_c_when=host_runs)
    assert undocumented_leftovers(workstation.machine) == []
