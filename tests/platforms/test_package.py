"""On a newly installed system, the Debian package forms a cluster and runs a stack."""

import os
import shutil
from pathlib import Path

import pytest
from lib.installation.fresh_machine import ADDRESS, CLONE, PYTHON_OF, System, fresh_machine
from lib.installation.packages import BuiltPackages, listening
from lib.installation.routed_stack import check_stack, write_stack

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

_APT_INSTALL = "DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet=2"


@pytest.mark.parametrize("system", [System("trixie", True), System("bookworm", True), System("testing")], ids=str)
def test_the_package_forms_a_cluster_and_runs_a_stack(system: System, tmp_path: Path):
    package = BuiltPackages(Path(os.environ["PYSWARM_PACKAGES"])).one(f"*-py{PYTHON_OF[system.suite]}_*.deb")
    with fresh_machine(system, at=tmp_path) as machine:
        shutil.copy(package, machine.root / "srv")
        machine.shell(f"apt-get update --quiet=2; {_APT_INSTALL} /srv/{package.name}", seconds=900)
        assert listening(machine) == []

        machine.check("pyswarm", "init", "--advertise-addr", ADDRESS)
        write_stack(machine.root / "srv/stack")
        check_stack(machine, "/srv/stack", address=ADDRESS)

        machine.clone_repository()
        machine.shell(f"{CLONE}/deploy/install-prerequisites.sh --lab", seconds=900)
        output = machine.check("pyswarm", "lab", "up", seconds=900)
        assert "fetched from outside the cluster" in output
        assert "  pyswarm lab dashboard" in output
