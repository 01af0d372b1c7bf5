"""A user without sudo runs a lab on a booted Debian, with systemd, cgroup v2 and AppArmor, and leaves nothing.

The tests of each machine run in this order, each command in a new login. They test HEAD, or the commit in
README_COMMIT.
"""

import os
import re
from collections.abc import Iterator

import pytest
from lib.vm.leftovers import undocumented_leftovers
from lib.vm.machine_state import record_state
from lib.vm.workstation import CLONE, USER, USER_ID, Workstation, booted_workstation

pytestmark = [pytest.mark.vm, pytest.mark.kernel]

OLDEST_SYSTEMD = {"bookworm": 252, "testing": 258}
"""From version 258 on, `systemd-run --scope` expands variables in its command."""
MAKE_LAB = "make lab MANAGERS=1 WORKERS=1"
PYSWARM = f"{CLONE}/.venv/bin/pyswarm"
PREPARE = f"{CLONE}/deploy/lab/prepare-machine.sh {USER}"
UNPREPARED_USER = f"""
rm /etc/sudoers.d/{USER} /etc/subuid /etc/subgid
loginctl disable-linger {USER}
systemctl stop user@{USER_ID}

# Before version 252, systemd did not delegate the cpu controller.
mkdir /etc/systemd/system/user@.service.d
printf '%s\\n' [Service] Delegate= 'Delegate=memory pids' > /etc/systemd/system/user@.service.d/10-old.conf
systemctl daemon-reload

# The user stays logged in while the administrator prepares the machine.
systemd-run --unit terminal runuser --login {USER} --command 'sleep infinity'
until systemctl --quiet is-active user@{USER_ID}; do sleep 1; done
"""
UNTIL_LOGGED_OUT = f"""
while test -e /sys/fs/cgroup/user.slice/user-{USER_ID}.slice; do test $SECONDS -lt 60; sleep 1; done
"""


@pytest.fixture(scope="module", params=OLDEST_SYSTEMD)
def workstation(request) -> Iterator[Workstation]:
    suite = request.param
    with booted_workstation(suite=suite, commit=os.environ.get("README_COMMIT", "HEAD")) as workstation:
        assert int(workstation.type("systemctl --version").split()[1]) >= OLDEST_SYSTEMD[suite]
        workstation.machine.shell(UNPREPARED_USER)
        workstation.type("sudo --non-interactive true", fails=True)
        yield workstation


def wait_until(workstation: Workstation, command: str) -> None:
    workstation.type(f"until {command}; do test $SECONDS -lt 300; sleep 3; done")


def test_one_message_lists_what_is_missing_and_one_command_adds_it(workstation):
    message = workstation.type(MAKE_LAB, fails=True)
    # Only Debian 12's minimal system has e2fsprogs.
    assert re.findall(r"^  - (.*?)(?: e2fsprogs)?$", message, re.MULTILINE) == [
        "the packages busybox-static docker-registry haproxy slirp4netns uidmap",
        "65536 subordinate IDs in /etc/subuid",
        "65536 subordinate IDs in /etc/subgid",
        "delegated cgroups for cpu",
    ]
    assert re.findall(r"sudo (.*)", message) == [PREPARE]

    assert "This machine is ready" in workstation.machine.shell(PREPARE)
    assert "Nothing was changed" in workstation.machine.shell(PREPARE)

    workstation.machine.shell("systemctl stop terminal")
    workstation.machine.shell(UNTIL_LOGGED_OUT)
    record_state(workstation.machine)


def test_the_lab_comes_up_and_runs_the_example(workstation):
    output = workstation.type(MAKE_LAB)
    assert "lab lab is up" in output
    assert "Warning" not in output.partition("Booting the hosts")[2]  # before that, make warns that npm is missing
    assert "sudo" not in output
    assert "image version 1" in workstation.type("curl --silent --show-error http://127.0.0.1:8077")

    workstation.deploy_example()


def test_the_lab_outlasts_the_login(workstation):
    # systemd-logind stops a user's services ten seconds after their last session has ended.
    assert "Hello from pyswarm" in workstation.machine.shell("sleep 15; curl --silent --show-error 127.0.0.1:8081")


def test_limits_on_memory_and_cpu_are_in_force(workstation):
    limited = f"{PYSWARM} run --rm --memory 32m --cpus 0.5 --entrypoint sh registry:5000/web:1 -c"
    output = workstation.type(f"{limited} 'cd /sys/fs/cgroup; cat memory.max cpu.max'")
    assert output.split()[-3:] == [str(32 << 20), "50000", "100000"]

    allocate = "'dd if=/dev/zero of=/dev/null count=1 bs={size}' || echo status $?"
    assert "status" not in workstation.type(f"{limited} {allocate.format(size='8M')}")
    assert "status 137" in workstation.type(f"{limited} {allocate.format(size='100M')}")


def test_a_killed_host_returns_from_another_login(workstation):
    workstation.type(f"{PYSWARM} lab kill w1")
    wait_until(workstation, f"{PYSWARM} node ls | grep 'w1 *Down'")
    wait_until(workstation, f"{PYSWARM} service ls | grep 'hello_web.* 3/3'")

    workstation.type(f"{PYSWARM} lab up")
    wait_until(workstation, f"{PYSWARM} node ls | grep 'w1 *Ready'")
    through_mesh = f"{PYSWARM} lab exec w1 busybox wget -qO- http://127.0.0.1:8081"
    wait_until(workstation, f"{through_mesh} | grep 'Hello from pyswarm'")


def test_lab_down_leaves_nothing(workstation):
    workstation.type("make lab-down")
    workstation.machine.shell(UNTIL_LOGGED_OUT)
    assert undocumented_leftovers(workstation.machine) == []
