"""`make lab` and `make test` pass the first time, in a new clone on a newly installed system."""

from pathlib import Path

import pytest
from lib.installation.fresh_machine import CLONE, FreshMachine, System, fresh_machine
from lib.installation.packages import listening

pytestmark = pytest.mark.kernel

INSTALL = f"{CLONE}/deploy/install-prerequisites.sh"
SYSTEMS = [
    *(System(suite, has_systemd) for suite in ("trixie", "bookworm") for has_systemd in (False, True)),
    System("testing"),
]
VERSION_DEPENDENT_TESTS = (
    "tests/common/pki/test_client_tls.py",
    "tests/common/test_stored_paths.py",
    "tests/common/test_tar_stream.py",
    "tests/engine/http",
    "tests/common/rpc",
)
"""The tests of code whose behaviour has differed between versions of Python."""


@pytest.mark.parametrize("system", SYSTEMS, ids=str)
def test_the_lab_runs_its_service_and_the_tests_pass(system: System, tmp_path: Path):
    with fresh_machine(system, at=tmp_path) as machine:
        machine.clone_repository()
        check_lab(machine)
        machine.make("test")
        assert listening(machine) == []


def test_short_run_on_debian_13(tmp_path: Path):
    with fresh_machine(System("trixie"), at=tmp_path) as machine:
        machine.clone_repository()
        check_lab(machine)
        # Installing all that `make test` needs would take minutes, so apt only checks that it can.
        machine.shell(f"apt-get install --simulate $({INSTALL} --list --tests); {INSTALL} nftables openssl")
        machine.make("test", "PREREQUISITES=installed", "PARALLEL=", f"TESTS={' '.join(VERSION_DEPENDENT_TESTS)}")


def check_lab(machine: FreshMachine) -> None:
    machine.make("lab")
    listing = ("service", "ls", "--format", "{{.Name}} {{.Replicas}}")
    assert machine.check(f"{CLONE}/.venv/bin/pyswarm", "lab", "exec", "m1", "pyswarm", *listing) == "web_web 6/6\n"
    machine.make("lab-down")
    assert listening(machine) == []
