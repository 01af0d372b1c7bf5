"""`make lab` and `make test` pass the first time, in a new clone on a newly installed system."""

from pathlib import Path

import pytest
from lib.installation.fresh_machine import CLONE, FreshMachine, System, fresh_machine
from lib.installation.packages import listening

pytestmark = [pytest.mark.platform, pytest.mark.kernel]

SYSTEMS = [
    *(System(suite, has_systemd) for suite in ("trixie", "bookworm") for has_systemd in (False, True)),
    System("testing"),
]


@pytest.mark.parametrize("system", SYSTEMS, ids=str)
def test_the_lab_runs_its_service_and_the_tests_pass(system: System, tmp_path: Path):
    with fresh_machine(system, at=tmp_path) as machine:
        machine.clone_repository()
        check_lab(machine)
        machine.make("test")
        assert listening(machine) == []


def check_lab(machine: FreshMachine) -> None:
    machine.make("lab", "UPLINK=no")  # test_laptop.py tests the uplink, on a network of its own
    listing = ("service", "ls", "--format", "{{.Name}} {{.Replicas}}")
    assert machine.check(f"{CLONE}/.venv/bin/pyswarm", "lab", "exec", "m1", "pyswarm", *listing) == "web_web 6/6\n"
    machine.make("lab-down")
    assert listening(machine) == []
