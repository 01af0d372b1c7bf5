"""A node on the machine most users have: Debian 12 with systemd and cgroup v2 alone. Each test goes on with the machine
as the ones before left it."""

import pytest
from lib.vm.machine import Machine
from lib.vm.vm_node import CGROUPS, TOOL, container_of, first_process, in_cgroup, records, until

from pyswarm.proto.paths import PORTS

pytestmark = pytest.mark.vm

GOING_DOWN_SECONDS = 90.0
"""How long systemd itself waits for a process that ignores SIGTERM. A reboot takes 25 s on an idle machine."""
BECAUSE = "the machine was shut down while it was running"
VOLUMES = "/var/lib/pyswarm/runtime/volumes"
LIMITS = ("--limit-memory", "64M", "--limit-cpu", "0.5", "--limit-pids", "50")
MAIN_PID = ("systemctl", "show", "--value", "-p", "MainPID", "pyswarmd")


@pytest.fixture(scope="module")
def container(machine: Machine) -> str:
    """The container of a service that waits."""
    assert machine.check("stat", "-fc", "%T", "/sys/fs/cgroup") == "cgroup2fs\n"
    script = "echo begun; trap 'exit 0' TERM; while :; do sleep 1; done"
    machine.check("pyswarm", "service", "create", "--quiet", "--name", "waits", *LIMITS, TOOL, "sh", "-c", script)
    return container_of(machine, "waits")


def test_the_daemons_belong_to_the_systemd_unit(machine: Machine) -> None:
    assert machine.check("systemctl", "is-active", "pyswarmd") == "active\n"
    members = machine.shell(
        "cat $(cat /sys/fs/cgroup/system.slice/pyswarmd.service/cgroup.procs | sed 's|.*|/proc/&/cmdline|')"
    )
    for daemon in ("agent_runtime", "worker", "manager"):
        assert f"pyswarm.{daemon}.main" in members


def test_a_supervisor_that_hangs_is_replaced(machine: Machine) -> None:
    machine.shell("""
        mkdir /run/systemd/system/pyswarmd.service.d
        printf '[Service]\\nWatchdogSec=8\\n' > /run/systemd/system/pyswarmd.service.d/short.conf
        systemctl daemon-reload
        systemctl restart pyswarmd""")
    try:
        before = machine.check(*MAIN_PID)
        assert machine.shell(f"sleep 12; {' '.join(MAIN_PID)}") == before
        machine.check("kill", "-STOP", before.strip())
        until("another pyswarmd runs", lambda: machine.check(*MAIN_PID) not in (before, "0\n"))
    finally:
        machine.shell(
            "rm -r /run/systemd/system/pyswarmd.service.d; systemctl daemon-reload; systemctl restart pyswarmd"
        )
    until("the node is ready", lambda: "Ready" in machine.run("pyswarm", "node", "ls").output)


def test_a_fresh_node_opens_its_own_ports_and_no_others(machine: Machine) -> None:
    opened = [line.split()[4] for line in machine.check("ss", "-H", "-ltnu").splitlines()]
    assert sorted(opened) == [f"0.0.0.0:{port}" for port in PORTS]


def test_containers_are_below_a_cgroup_that_systemd_delegates(machine: Machine, container: str) -> None:
    """And nothing of ours is anywhere else."""
    unit = "pyswarm-cgroup.service"
    assert machine.check("systemctl", "show", "--value", "-p", "Delegate", "-p", "ActiveState", unit) == "yes\nactive\n"
    assert f"/{unit}/pyswarm/{container}\n" in machine.check("cat", f"/proc/{first_process(machine, container)}/cgroup")
    assert machine.shell("ls -d /sys/fs/cgroup/pyswarm* 2> /dev/null || true") == ""


def test_limits_are_in_force_and_survive_systemds_restart(machine: Machine, container: str) -> None:
    machine.check("systemctl", "daemon-reload")
    machine.check("systemctl", "daemon-reexec")
    limits = {file: in_cgroup(machine, container, file) for file in ("memory.max", "cpu.max", "pids.max")}
    assert limits == {"memory.max": str(64 << 20), "cpu.max": "50000 100000", "pids.max": "50"}


def test_containers_lack_the_daemons_protection_from_the_oom_killer(machine: Machine, container: str) -> None:
    assert machine.check("cat", f"/proc/{first_process(machine, container)}/oom_score_adj") == "0\n"
    assert machine.check("pyswarm", "container", "exec", container, "cat", "/proc/self/oom_score_adj") == "0\n"


def test_the_daemons_have_priority_and_the_containers_a_cap(machine: Machine, container: str) -> None:
    machine.check("systemctl", "daemon-reload")
    files = ("memory.min", "pyswarmd.service/memory.min", "pyswarmd.service/cpu.weight")
    values = machine.check("cat", *(f"/sys/fs/cgroup/system.slice/{file}" for file in files)).split()
    assert values == [str(192 << 20), str(192 << 20), "1000"]
    total_bytes = int(machine.check("grep", "MemTotal", "/proc/meminfo").split()[1]) << 10
    assert total_bytes // 2 < int(machine.check("cat", f"{CGROUPS}/memory.max")) < total_bytes - (192 << 20)
    assert machine.check("cat", f"{CGROUPS}/pids.max").strip().isdecimal()


def test_an_oom_kill_is_reported(machine: Machine) -> None:
    script = "x=a; while :; do x=$x$x; done"
    options = ("--detach", "--name", "eats", "--restart-condition", "none", "--limit-memory", "16M")
    machine.check("pyswarm", "service", "create", *options, TOOL, "sh", "-c", script)

    def error() -> str:
        return " ".join(each["Error"] for each in records(machine, "service", "ps", "--no-trunc", "eats"))

    assert "out of memory" in until("the task has failed", error)


def test_exec_logs_and_stats_work(machine: Machine, container: str) -> None:
    assert machine.check("pyswarm", "container", "exec", container, "echo", "inside") == "inside\n"
    assert "begun" in machine.check("pyswarm", "service", "logs", "waits")
    stats = machine.check("pyswarm", "container", "stats", "--no-stream")
    assert "waits" in stats
    assert "64MiB" in stats


def test_containers_outlive_the_unit(machine: Machine, container: str) -> None:
    before = first_process(machine, container)
    machine.check("systemctl", "stop", "pyswarmd")
    assert first_process(machine, container) == before
    machine.check("systemctl", "start", "pyswarmd")
    until("the node is ready", lambda: "Ready" in machine.run("pyswarm", "node", "ls").output)
    until("the runtime answers", lambda: records(machine, "container", "ls"))
    assert machine.check("pyswarm", "container", "exec", container, "echo", "still") == "still\n"
    assert first_process(machine, container) == before


def test_after_a_power_cut_the_node_comes_back_with_its_tasks(machine: Machine, container: str) -> None:
    machine.cut_power()
    machine.switch_on()
    until("the node is ready", lambda: "Ready" in machine.run("pyswarm", "node", "ls").output)
    again = container_of(machine, "waits")
    assert again != container
    assert in_cgroup(machine, again, "memory.max") == str(64 << 20)


@pytest.mark.parametrize("daemons", ["running", "stopped"])
def test_a_reboot_waits_for_containers_and_for_nothing_else(machine: Machine, daemons: str) -> None:
    """systemd gives 90 seconds to processes that do not listen to SIGTERM, and most containers' first ones do not."""
    script = "trap 'echo finishing; sleep 1; echo done > /diary/end; exit 0' TERM; while :; do sleep 1; done"
    diary = ("--mount", f"type=volume,source=diary-{daemons},target=/diary")
    machine.check("pyswarm", "service", "create", "--quiet", "--name", "finishes", *diary, TOOL, "sh", "-c", script)
    grace = ("--stop-grace-period", "3s")
    machine.check("pyswarm", "service", "create", "--quiet", "--name", "deaf", *grace, TOOL, "sleep", "1000000")
    before = {name: container_of(machine, name) for name in ("finishes", "deaf")}
    if daemons == "stopped":
        machine.check("systemctl", "stop", "pyswarmd")

    assert machine.reboot() < GOING_DOWN_SECONDS, machine.check("journalctl", "--boot=-1", "--lines=150")

    assert machine.check("cat", f"{VOLUMES}/diary-{daemons}/_data/end") == "done\n"
    until("the node is ready", lambda: "Ready" in machine.run("pyswarm", "node", "ls").output)
    for name, container in before.items():
        assert container_of(machine, name) != container
        ended = next(task for task in records(machine, "service", "ps", "--no-trunc", name) if task["ID"] == container)
        assert ended["CurrentState"].startswith("Shutdown" if daemons == "running" else "Failed")
        assert ended["Error"].strip('"') == ("" if daemons == "running" else BECAUSE)
    assert "finishing" in machine.check("pyswarm", "service", "logs", "finishes")
    machine.check("pyswarm", "service", "rm", *before)


def test_node_reboot_reboots_the_machine_and_restores_the_node(machine: Machine, container: str) -> None:
    boot_id = ("cat", "/proc/sys/kernel/random/boot_id")
    boot_before = machine.check(*boot_id)
    machine.shell("echo libc6 > /run/reboot-required.pkgs; touch /run/reboot-required")
    until("a reboot is required", lambda: records(machine, "node", "ls")[0]["Reboot"] == "Required")

    machine.reboot("pyswarm", "node", "reboot", "--all", "--if-required", "--yes", "--detach")

    assert machine.check(*boot_id) != boot_before
    until("the node is ready", lambda: "Ready" in machine.run("pyswarm", "node", "ls").output)
    assert "rebooted" in machine.check("pyswarm", "node", "reboot", "--watch")
    (node,) = records(machine, "node", "ls")
    assert (node["Availability"], node["Reboot"]) == ("Active", "")
    assert container_of(machine, "waits") != container


def test_only_root_may_run_the_runtime_daemon(machine: Machine) -> None:
    ran = machine.run("setpriv", "--reuid=1000", "--regid=1000", "--clear-groups", "pyswarm-runtime")
    assert ran.status != 0
    assert "needs root" in ran.errors


def test_leaving_leaves_no_container(machine: Machine) -> None:
    machine.check("pyswarm", "leave", "--force")
    machine.check("systemctl", "stop", "pyswarmd")
    assert machine.shell(f"ls -d {CGROUPS}/*/ 2> /dev/null || true") == ""
    assert "overlay" not in machine.check("cat", "/proc/self/mountinfo")
