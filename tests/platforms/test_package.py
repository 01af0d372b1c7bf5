"""On each newly installed system, one line installs the same package, which forms a cluster and runs a stack."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from lib.installation.fresh_machine import ADDRESS, CLONE, FreshMachine, System
from lib.installation.packages import listening, processes
from lib.installation.releases import APT_SECONDS, INSTALL, URL, machine_with_curl, served, signing_key
from lib.installation.routed_stack import check_backup, check_published_port, check_stack, write_stack
from lib.installation.rpm_system import replace_apt_with_dnf
from lib.source_checks.source import ROOT

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

SYSTEMS = [System("trixie", True), System("bookworm", True), System("testing")]


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The output of `make package`, signed as a release."""
    folder = tmp_path_factory.mktemp("release")
    shutil.copytree(os.environ["PYSWARM_PACKAGES"], folder, dirs_exist_ok=True)
    parts = subprocess.check_output([sys.executable, ROOT / "release/libraries.py", *folder.glob("*-linux-*.tar.gz")])
    (folder / "LIBRARIES.md").write_bytes(parts)
    with signing_key() as key:
        subprocess.run([ROOT / "release/sign.sh", folder], env={**os.environ, **key, "RELEASE_URL": URL}, check=True)
    return folder


@pytest.mark.parametrize("system", SYSTEMS, ids=str)
def test_the_package_runs_a_cluster_without_the_systems_python(system: System, release: Path, tmp_path: Path):
    with machine_with_curl(system, tmp_path) as machine:
        with served(release, machine):
            print(machine.shell(f"{INSTALL} 2>&1", seconds=APT_SECONDS))
        assert machine.shell("find /usr/bin -name 'python*' -o -name restic") == ""
        assert machine.shell("ls -A /opt") == "pyswarm\n"
        assert listening(machine) == []
        check_cluster(machine)


def test_without_apt_the_tarball_is_installed_and_dnf_adds_what_is_missing(release: Path, tmp_path: Path):
    with machine_with_curl(System("bookworm", True), tmp_path) as machine:
        machine.shell("apt-get install --yes --quiet=2 btrfs-progs", seconds=APT_SECONDS)
        replace_apt_with_dnf(machine)
        machine.shell("mount -t tmpfs -o noexec tmp /tmp")
        with served(release, machine):
            output = machine.shell(f"curl -fsSL {URL}/install.sh | sudo sh 2>&1", seconds=APT_SECONDS)
            print(output)
            assert "Floating addresses need the package keepalived" in output
            assert machine.shell("rpm --query --all --queryformat '%{NAME}\\n' | sort") == "nftables\ntar\n"
            assert machine.check("sudo", "pyswarm", "--version").strip() in output
            check_cluster(machine)

            task, worker = processes(machine, "/echo.py"), processes(machine, "pyswarm.worker.main")
            machine.shell(INSTALL)
            assert processes(machine, "pyswarm.worker.main") == worker
            machine.shell(f"{INSTALL} -s -- --upgrade")
            assert processes(machine, "pyswarm.worker.main") != worker
            assert processes(machine, "/echo.py") == task != []


@pytest.mark.parametrize("system", SYSTEMS, ids=str)
def test_the_package_passes_the_workflows_smoke_test_and_runs_a_lab(system: System, release: Path, tmp_path: Path):
    with machine_with_curl(system, tmp_path) as machine:
        with served(release, machine):
            machine.shell(INSTALL, seconds=APT_SECONDS)
        machine.clone_repository()
        machine.check(f"{CLONE}/tests/platforms/smoke_test.sh")
        machine.shell(f"{CLONE}/deploy/install-prerequisites.sh --lab", seconds=APT_SECONDS)
        output = machine.check("pyswarm", "lab", "up", seconds=900)
        assert "Deploying the example ... done" in output
        assert "the stack web, on port 8077" in output
        assert "  pyswarm lab dashboard" in output


def check_cluster(machine: FreshMachine) -> None:
    machine.check("pyswarm", "init", "--advertise-addr", ADDRESS)
    write_stack(machine.root / "srv/stack")
    check_stack(machine, "/srv/stack", address=ADDRESS)
    check_published_port(machine, address=ADDRESS)
    check_backup(machine)
