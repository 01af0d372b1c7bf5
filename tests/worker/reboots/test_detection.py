"""Whether a machine needs a reboot."""

import subprocess
from itertools import permutations
from pathlib import Path

import pytest

from pyswarm.worker.reboots.detection import RebootNeed, detect_reboot_need, is_newer, newer_kernel

RUNNING = "6.1.0-9-amd64"


@pytest.mark.parametrize(
    ("running", "installed", "expected"),
    [
        (RUNNING, "6.1.0-10-amd64 6.1.0-18-amd64 6.1.0-9-amd64", "6.1.0-18-amd64"),
        (RUNNING, "6.1.0-8-amd64 6.1.0-9-amd64", ""),
        (RUNNING, "6.1.0-18-cloud-amd64 6.1.0-18-rt-amd64 6.1.0-18-amd64.dpkg-new", ""),
        ("6.1.0-9-cloud-amd64", "6.12.9+bpo-cloud-amd64", "6.12.9+bpo-cloud-amd64"),
        ("6.12.43+deb13-amd64", "6.12.43+deb13+1-amd64", "6.12.43+deb13+1-amd64"),
        ("6.8.0-99-generic", "6.8.0-100-generic 6.8.0-101-generic-64k", "6.8.0-100-generic"),
        ("6.13-amd64", "6.13-rc7-amd64", ""),
        ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-2712", ""),
        ("5.14.0-70.el9.x86_64", "0-rescue-1f3 5.14.0-427.el9.x86_64", "5.14.0-427.el9.x86_64"),
        ("6.9.7-arch1-1", "linux", ""),
    ],
)
def test_only_a_newer_kernel_of_the_same_flavour_counts(running: str, installed: str, expected: str) -> None:
    assert newer_kernel(running, installed.split()) == expected


@pytest.mark.long
def test_versions_are_ordered_as_by_dpkg() -> None:
    versions = ("6.1", "6.01", "6.1-0", "6.1~rc1", "6.1a", "6.1+b", "6.1.0-9", "6.1.0-10", "6.1-1-2", "6.1-0~1")
    for version, other in permutations(versions, 2):
        expected = subprocess.run(["dpkg", "--compare-versions", version, "gt", other], check=False).returncode == 0
        assert is_newer(version, other) == expected, (version, other)


def test_the_reason_names_the_kernel_and_the_packages(tmp_path: Path) -> None:
    assert detect_reboot_need(tmp_path, RUNNING) == RebootNeed()
    (tmp_path / "run").mkdir()
    (tmp_path / "run/reboot-required").touch()
    assert detect_reboot_need(tmp_path, RUNNING).reason == "/run/reboot-required exists"

    (tmp_path / "boot").mkdir()
    (tmp_path / "boot/vmlinuz-6.1.0-10-amd64").touch()
    (tmp_path / "run/reboot-required.pkgs").write_bytes(b"dbus\ndbus\ng\nf\ne\nlibc6\n\xff\n")
    assert detect_reboot_need(tmp_path, RUNNING) == RebootNeed(
        f"kernel 6.1.0-10-amd64 is installed, but {RUNNING} is running; "
        "updated packages: dbus, e, f, g, libc6 and 1 more",
        (tmp_path / "run/reboot-required").stat().st_ctime,
    )
