"""podman, Docker and an ordinary user's podman run containers through `pyswarm-oci`, in cgroups that systemd makes."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from lib.vm.machine import CommandFailed, Machine
from lib.vm.vm_node import ROOTFS

pytestmark = pytest.mark.vm

PROGRAM = "/usr/local/bin/pyswarm-oci"
PODMAN = ("podman", "--cgroup-manager", "systemd", "--runtime", PROGRAM)
DOCKER_SETTINGS = {
    "runtimes": {"pyswarm": {"path": PROGRAM}}, "default-runtime": "pyswarm",
    "exec-opts": ["native.cgroupdriver=systemd"],
    "iptables": False, "ip6tables": False, "bridge": "none",  # that kernel has no tables
}  # fmt: skip
USER, UID = "ordinary", 1000
LOGIN = (
    "systemd-run", "--quiet", "--pipe", "--wait", "--collect", "--property=PAMName=login", f"--property=User={USER}",
    f"--property=WorkingDirectory=/home/{USER}", "--",
)  # fmt: skip
"""Runs a command as the user's login would, with a session and a systemd of the user's own."""

LIMITS = ("--memory", "64m", "--pids-limit", "50", "--cpus", "0.5")
WAITS = "trap 'exit 3' TERM; echo begun; while :; do sleep 1; done"


@dataclass(frozen=True)
class Driver:
    """`scopes` is the prefix of its scope names and `slice` their parent; `login` runs a command as its user."""

    machine: Machine
    command: tuple[str, ...]
    scopes: str
    slice: str
    login: tuple[str, ...] = ()

    def run(self, *words: str) -> str:
        return self.as_user(*self.command, *words)

    def as_user(self, *words: str) -> str:
        return self.machine.check(*self.login, *words)

    def in_scope(self, container: str, file: str) -> str:
        return self.machine.check("cat", f"/sys/fs/cgroup/{self.slice}/{self.scopes}-{container}.scope/{file}").strip()


@pytest.fixture(scope="module", params=["podman", "docker", "an ordinary user's podman"])
def driver(machine: Machine, request: pytest.FixtureRequest) -> Iterator[Driver]:
    if request.param == "podman":
        made = Driver(machine, PODMAN, "libpod", "machine.slice")
    elif request.param == "docker":
        machine.shell(f"mkdir -p /etc/docker; echo '{json.dumps(DOCKER_SETTINGS)}' > /etc/docker/daemon.json")
        machine.check("systemctl", "start", "docker")
        made = Driver(machine, ("docker",), "docker", "system.slice")
    else:
        # Lingering: the user's containers outlive the login that began them.
        machine.shell(f"useradd --create-home --uid {UID} {USER}; loginctl enable-linger {USER}")
        own = f"user.slice/user-{UID}.slice/user@{UID}.service/user.slice"
        made = Driver(machine, PODMAN, "libpod", own, LOGIN)
    made.run("import", "--change", "ENV PATH=/bin", ROOTFS, "tool")
    yield made
    if request.param == "docker":
        machine.check("systemctl", "stop", "docker.socket", "docker", "containerd")


@pytest.fixture(scope="module")
def container(driver: Driver) -> str:
    """A container that waits, with limits."""
    options = ("--detach", "--network", "none", "--name", "waits", *LIMITS)
    return driver.run("run", *options, "tool", "sh", "-c", WAITS).strip()


def test_limits_are_in_the_files_of_its_scope_and_stay_there(driver: Driver, container: str) -> None:
    _reload(driver)
    limits = {file: driver.in_scope(container, file) for file in ("memory.max", "cpu.max", "pids.max")}
    assert limits == {"memory.max": str(64 << 20), "cpu.max": "50000 100000", "pids.max": "50"}


def test_changed_limits_are_in_force_and_stay_there(driver: Driver, container: str) -> None:
    driver.run("update", "--cpus", "0.25", "waits")
    _reload(driver)
    assert driver.in_scope(container, "cpu.max") == "25000 100000"


def _reload(driver: Driver) -> None:
    """Make the systemd instance that created the scope reapply its settings."""
    driver.as_user("systemctl", *(["--user"] if driver.login else []), "daemon-reload")


def test_a_command_runs_in_its_cgroup_and_output_and_exit_code_come_back(driver: Driver, container: str) -> None:
    assert driver.run("exec", "waits", "cat", "/proc/self/cgroup") == "0::/\n"
    with pytest.raises(CommandFailed, match="exit status 4"):
        driver.run("exec", "waits", "sh", "-c", "exit 4")
    assert driver.run("logs", "waits") == "begun\n"


def test_it_is_stopped_and_removed_and_leaves_nothing(driver: Driver, container: str) -> None:
    driver.run("stop", "waits")
    assert driver.run("inspect", "--format", "{{.State.ExitCode}}", "waits") == "3\n"
    driver.run("rm", "waits")
    systemctl = ("systemctl", *(["--user"] if driver.login else []))
    assert driver.as_user(*systemctl, "list-units", "--all", "--plain", "--no-legend", f"{driver.scopes}-*") == ""
    assert driver.machine.shell(f"find /sys/fs/cgroup -name '*{container}*'") == ""
    assert driver.machine.shell(f"grep {container} /proc/self/mountinfo || true") == ""
    assert driver.as_user(PROGRAM, "list", "--quiet") == ""
