"""The Debian package is built on one new system and installed on another, where it forms a cluster and runs a stack."""

import shutil
from pathlib import Path

import pytest
from lib.installation.fresh_machine import ADDRESS, CLONE, System, fresh_machine
from lib.installation.packages import listening
from lib.installation.routed_stack import check_stack, write_stack
from lib.source import ROOT

pytestmark = pytest.mark.kernel

PACKAGES = ROOT / "build/platforms"
"""Has a folder for each suite. `make test-platforms` passes Debian 13's on to the virtual machines."""
_APT_INSTALL = "DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet=2"


@pytest.mark.parametrize(
    ("system", "python"),
    [(System("trixie", True), "3.13"), (System("bookworm", True), "3.11"), (System("testing"), "3.14")],
    ids=str,
)
def test_the_package_forms_a_cluster_and_runs_a_stack(system: System, python: str, tmp_path: Path):
    (package,) = build_packages(system.suite, tmp_path).glob(f"*-py{python}_*.deb")
    with fresh_machine(system, at=tmp_path) as machine:
        shutil.copy(package, machine.root / "srv")
        machine.shell(f"apt-get update --quiet=2; {_APT_INSTALL} /srv/{package.name}", seconds=900)
        assert listening(machine) == []

        machine.check("pyswarm", "init", "--advertise-addr", ADDRESS)
        write_stack(machine.root / "srv/stack")
        check_stack(machine, "/srv/stack", address=ADDRESS)

        machine.clone_repository()
        machine.shell(f"{CLONE}/deploy/install-prerequisites.sh --lab", seconds=900)
        assert "fetched from outside the cluster" in machine.check("pyswarm", "lab", "up", seconds=900)


def build_packages(suite: str, at: Path) -> Path:
    with fresh_machine(System(suite), at=at) as machine:
        machine.clone_repository()
        machine.make("package")
        shutil.rmtree(PACKAGES / suite, ignore_errors=True)
        return Path(shutil.copytree(machine.root / CLONE.lstrip("/") / "dist", PACKAGES / suite))
