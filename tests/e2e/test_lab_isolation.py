"""`pyswarm lab up --uplink` leaves alone the mounts of a machine that shares them, as systemd does."""

import os
import subprocess
from pathlib import Path

import pytest
from lib.harness import leaks
from lib.labs.startup import new_lab
from lib.util.private_mounts import private_mounts

from pyswarm.deploy.lab.lifecycle import take_down
from pyswarm.deploy.lab.uplink import control
from pyswarm.worker.kernel import namespaces

pytestmark = pytest.mark.long


@pytest.mark.parametrize("tmp_is_mounted", [False, True])
def test_no_process_of_a_lab_with_an_uplink_is_in_the_machines_mount_namespace(tmp_path, tmp_is_mounted):
    def start_lab() -> None:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        with new_lab(managers=1, workers=0) as lab:
            try:
                control.configure(lab, {"PYSWARM_CONFIG": str(tmp_path)}, print)
                control.start_network(lab)
                assert leaks.mount_table() == mounts_before
                lab.switch.ip("link", "show", "uplink")  # slirp4netns runs

                lab.host("m1").can_reboot = True
                lab.boot("m1")
                lab.wait_for_supervisors()
                assert other_processes_in_this_mount_namespace() == []
            finally:
                take_down(lab)

    with private_mounts():
        if tmp_is_mounted:
            subprocess.run(["mount", "--bind", "/tmp", "/tmp"], check=True)
        mounts_before = leaks.mount_table()
        namespaces.run_in_temporary(start_lab)  # the uplink leads nowhere
        assert leaks.mount_table() == mounts_before


def test_a_host_shares_its_mounts_and_releases_a_disk_that_the_machine_unmounts(tmp_path):
    with private_mounts(), new_lab(managers=1, workers=0) as lab:
        subprocess.run(["mount", "-t", "tmpfs", "usb-stick", tmp_path], check=True)
        lab.start_network()
        host = lab.boot("m1")
        assert "shared" in host.run("findmnt", "--output=PROPAGATION", str(tmp_path)).stdout

        subprocess.run(["umount", tmp_path], check=True)
        assert "usb-stick" not in host.run("findmnt").stdout


def other_processes_in_this_mount_namespace() -> list[str]:
    own = os.readlink("/proc/self/ns/mnt")
    others = [process for process in Path("/proc").glob("[0-9]*") if process.name != str(os.getpid())]
    return [(process / "cmdline").read_text() for process in others if mount_namespace_of(process) == own]


def mount_namespace_of(process: Path) -> str | None:
    try:
        return os.readlink(process / "ns/mnt")
    except OSError:
        return None  # it has exited
