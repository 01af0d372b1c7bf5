"""A user without root gets one list of what a lab lacks, and one command adds it.

The tests run on a copy of this machine, with stand-ins for the kernel's settings, cgroups, systemd and AppArmor.
"""

from pathlib import Path

import pytest
from lib.installation.machine_copy import on_copy
from lib.installation.stand_ins import StandIn, build_script
from lib.source_checks.source import ROOT

pytestmark = [pytest.mark.kernel, pytest.mark.long]

PREPARE = "/srv/pyswarm/deploy/lab/prepare-machine.sh"
READY = "This machine is ready for the labs of student.\n"
OWN_UNSHARE = "/usr/local/libexec/pyswarm-lab/4321/unshare"
MACHINE = f"""
exec 2>&1
mkdir -p /srv/pyswarm /dev/net
cp -r {ROOT}/deploy {ROOT}/Makefile /srv/pyswarm
echo student:x:4321:4321::/:/bin/sh >> /etc/passwd
echo student:100000:65536 | tee /etc/subuid > /etc/subgid
rm -rf /run/systemd

for folder in /sys/fs/cgroup /proc/sys /dev/net; do mount -t tmpfs -o mode=755 stand-in $folder; done
mkdir /proc/sys/kernel /proc/sys/user
install -m 666 /dev/null /dev/net/tun

program() {{ rm -f /usr/bin/$1 /usr/sbin/$1; printf '#!/bin/sh\\n%s\\n' "$2" > /usr/bin/$1; chmod 755 /usr/bin/$1; }}
program unshare '[ $1 != --help ] || echo --map-auto' # the kernel refuses user namespaces in a chroot
as_student() {{ setpriv --reuid 4321 --regid 4321 --clear-groups "$@"; }}
check() {{ as_student {PREPARE} --check || echo status $?; }}
export PREREQUISITES=installed
"""
CGROUP_V1 = """
mkdir /sys/fs/cgroup/{cpu,cpuset,memory,devices}
echo 0-3 | tee /sys/fs/cgroup/cpuset/cpuset.{cpus,mems} > /dev/null
"""
SYSTEMD = """
mkdir -p /run/systemd/system
touch /sys/fs/cgroup/cgroup.controllers
program systemctl 'if [ $1 = show ]; then echo cpu memory pids; fi'
instance=/sys/fs/cgroup/user.slice/user-4321.slice/user@4321.service
log_in() { mkdir -p $instance; echo "$@" > $instance/cgroup.controllers; }
"""
UBUNTU = """
echo 1 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns
mkdir -p /etc/apparmor.d
program unshare '[ $1 != --help ] || exec echo --map-auto; grep -qs " $0 flags=(unconfined)" /srv/loaded-profile'
program apparmor_parser 'cp $2 /srv/loaded-profile'
"""


def run(script: str, at: Path) -> str:
    result = on_copy(MACHINE + script, at=at, shown=ROOT)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_one_message_lists_everything_and_its_command_adds_it_once(tmp_path: Path):
    script = f"""
        {CGROUP_V1} {UBUNTU}
        rm /etc/subuid /etc/subgid /dev/net/tun
        program modprobe 'install -m 666 /dev/null /dev/net/$1'
        check; echo ---; {PREPARE} student; echo ---; check; {PREPARE} student; echo ---
        cd /sys/fs/cgroup; stat -c '%n %u' */pyswarm-lab-*; cat cpuset/pyswarm-lab-4321/cpuset.cpus"""
    message, changes, second_run, cgroups = run(script, tmp_path).split("---\n")

    assert message.splitlines() == [
        "This machine is not ready for a lab without root.",
        "The user student lacks:",
        "  - 65536 subordinate IDs in /etc/subuid",
        "  - 65536 subordinate IDs in /etc/subgid",
        "  - delegated cgroups for cpu cpuset memory",
        "  - an AppArmor profile that allows user namespaces",
        "  - access to /dev/net/tun, for the lab's uplink",
        "An administrator can add all of that with one command:",
        f"  sudo {PREPARE} student",
        "status 1",
    ]
    assert [line.split()[0] for line in changes.splitlines()] == ["Added", "Added", "Gave", "Copied", "Loaded", "This"]
    assert second_run == f"Nothing was changed.\n{READY}"
    assert cgroups.splitlines() == [*(f"{name}/pyswarm-lab-4321 4321" for name in ("cpu", "cpuset", "memory")), "0-3"]


@pytest.mark.parametrize(("is_clone", "packages"), [(True, "haproxy uidmap gcc"), (False, "haproxy uidmap")])
def test_only_a_clone_needs_the_packages_of_a_node(is_clone: bool, packages: str, tmp_path: Path):
    script = f"""
        unset PREREQUISITES
        {"" if is_clone else "rm /srv/pyswarm/Makefile"}
        rm -rf /etc/apt/sources.list* /etc/apt/apt.conf.d/* /var/lib/apt/lists/* /var/lib/dpkg/triggers/*
        : > /var/lib/dpkg/status
        declared=$(/srv/pyswarm/deploy/install-prerequisites.sh --list --node --lab)
        for name in $(grep -vxE 'gcc|haproxy|uidmap' <<< "$declared"); do
          printf 'Package: %s\\nStatus: install ok installed\\nVersion: 1\\nArchitecture: all\\n' $name
          printf 'Maintainer: none\\nDescription: none\\n\\n'
          touch /var/lib/dpkg/info/$name.list
        done > /srv/status
        mv /srv/status /var/lib/dpkg
        {build_script("/srv/offered", *map(StandIn, ("gcc", "haproxy", "uidmap")))}
        echo 'deb [trusted=yes] file:/srv/offered ./' > /etc/apt/sources.list
        check; {PREPARE} student; check"""
    output = run(script, tmp_path)

    assert f"  - the packages {packages}\n" in output
    assert f"): {' '.join(sorted(packages.split()))}\n" in output
    assert output.endswith(READY)


def test_without_apt_the_programs_are_named(tmp_path: Path):
    output = run("unset PREREQUISITES; rm /usr/bin/{apt-get,newuidmap} /usr/sbin/haproxy; check", tmp_path)
    assert output.endswith("package manager: haproxy newuidmap\nstatus 1\n")
    assert "sudo" not in output


def test_without_apt_the_registry_may_have_its_upstream_name(tmp_path: Path):
    script = "rm /usr/bin/docker-registry; check; echo ---; program registry true; check"
    without, with_registry = run(script, tmp_path).split("---\n")
    assert "registry (the package docker-distribution" in without
    assert with_registry == ""


def test_access_to_the_tun_device_is_not_judged_by_the_program_test(tmp_path: Path):
    """That of uutils ignores access control lists."""
    assert run(f"program test false; {PREPARE} student", tmp_path) == f"Nothing was changed.\n{READY}"


def test_new_subordinate_ids_overlap_no_range_and_no_user(tmp_path: Path):
    script = f"""
        printf 'late:300000:65536\\nearly:100000:65536' > /etc/subuid
        echo remote:x:200000:100::/:/bin/sh >> /etc/passwd
        {PREPARE} student > /dev/null; cat /etc/subuid"""
    assert run(script, tmp_path).split() == ["late:300000:65536", "early:100000:65536", "student:200001:65536"]


def test_a_range_that_is_too_small_is_named_and_kept(tmp_path: Path):
    script = f"echo 4321:100000:1000 > /etc/subgid; check; {PREPARE} student || cat /etc/subgid"
    output = run(script, tmp_path)
    assert output.count("/etc/subgid has 1000 IDs") == 2
    assert output.endswith(".\n4321:100000:1000\n")


def test_a_missing_tun_device_alone_stops_no_lab(tmp_path: Path):
    output = run(f"rm /dev/net/tun; program modprobe false; check; {PREPARE} student", tmp_path)
    assert output.startswith("Could not give student access to /dev/net/tun")
    assert output.endswith(READY)


def test_systemd_delegates_controllers_to_this_user_only(tmp_path: Path):
    script = f"""
        {SYSTEMD}
        log_in memory pids
        program systemctl "[ \\$1 != daemon-reload ] || echo cpu memory pids > $instance/cgroup.controllers"
        check; {PREPARE} student; check; grep -r Delegate /etc/systemd/system/user@*"""
    output = run(script, tmp_path)

    assert "  - delegated cgroups for cpu\n" in output
    assert output.endswith(
        f"{READY}/etc/systemd/system/user@4321.service.d/pyswarm-lab.conf:Delegate=cpu memory pids\n"
    )


def test_a_user_who_only_lacks_a_login_session_needs_no_administrator(tmp_path: Path):
    output = run(f"{SYSTEMD} check; log_in cpu memory pids; check", tmp_path)
    assert output.endswith("Log in as student on a console or with ssh.\nstatus 1\n")
    assert output.count("not ready") == 1
    assert PREPARE not in output


def test_only_the_user_can_run_the_copy_of_unshare(tmp_path: Path):
    script = f"""
        {UBUNTU}
        {PREPARE} student > /dev/null
        stat -c '%u %a' {OWN_UNSHARE}; cat /proc/sys/kernel/apparmor_restrict_unprivileged_userns
        rm /srv/loaded-profile; check"""
    output = run(script, tmp_path)

    assert output.startswith("4321 500\n1\n")
    assert "  - an AppArmor profile" in output


@pytest.mark.parametrize(
    ("machine", "cause"),
    [
        ("echo 0 > /proc/sys/user/max_user_namespaces", "turned off (user.max_user_namespaces=0)"),
        ("echo 0 > /proc/sys/kernel/unprivileged_userns_clone", "turned off (kernel.unprivileged_userns_clone=0)"),
        ("program unshare false", "refuses to create a user namespace"),
        ("program unshare 'echo --map-root-user'", "util-linux 2.38"),
        ("touch /sys/fs/cgroup/cgroup.controllers", "no systemd"),
    ],
)
def test_an_unsuitable_machine_is_not_changed_and_the_lab_with_root_is_named(machine: str, cause: str, tmp_path: Path):
    output = run(f"{machine}; : > /etc/subuid; check; {PREPARE} student || echo status $?; cat /etc/subuid", tmp_path)
    assert output.count(cause) == output.count("instead: sudo make lab\nstatus 1\n") == 2
    assert "student:" not in output


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (f"{PREPARE} nobody-here", "has no user nobody-here"),
        (f"{PREPARE} root", "Name the ordinary user"),
        (f"{PREPARE} --help", "Usage:"),
        (f"as_student {PREPARE} student", f"Run: sudo {PREPARE} student"),
    ],
)
def test_a_wrong_call_is_refused(command: str, error: str, tmp_path: Path):
    output = run(f"{command} || echo status $?", tmp_path)
    assert error in output
    assert output.endswith("status 1\n")
