"""A lab on each cloud, as the guides begin: `deploy up`, a database, a stop for the night, a start, and `down`."""

import os
import re
import sys
import tomllib
from pathlib import Path

import pytest
from lib.aws.template import REGION
from lib.cloud.azure_machines import azure_with_machines
from lib.cloud.ec2_machines import aws_with_machines, list_resources
from lib.cloud.fleet import Fleet, report_progress, until
from lib.cloud.laptop import IMAGE_ARCHIVE, Laptop, sql

from pyswarm.deploy.package.bundle.downloads import build_python
from pyswarm.deploy.package.bundle.targets import PYTHON_VERSION
from pyswarm.deploy.package.programs import SOURCES, run

pytestmark = [pytest.mark.cloud, pytest.mark.e2e, pytest.mark.timeout(5400)]

MACHINES = int(os.environ.get("CLOUD_MACHINES", "1"))
"""How many machines the account's quota allows, up to 3."""
_VCPU_QUOTA = "L-1216C47A"
_TIMER = "pyswarm-stop.timer"


@pytest.fixture(scope="module")
def offline_build(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    """Fill the build's caches, and return the environment in which `up` can build in the simulated network."""
    run(sys.executable, "-m", "pyswarm.deploy.package", "--arch", "amd64", "--out", tmp_path_factory.mktemp("built"))
    wheels = tmp_path_factory.mktemp("wheels")
    requirements = tomllib.loads((SOURCES / "pyproject.toml").read_text())["build-system"]["requires"]
    run(build_python(PYTHON_VERSION), "-I", "-m", "pip", "download", "--dest", wheels, *requirements)
    cache = os.environ.get("PYSWARM_PACKAGE_CACHE", "")
    return {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheels), "PYSWARM_PACKAGE_CACHE": cache}


def test_aws_keeps_a_database_over_a_stop_and_is_deleted_from_another_laptop(
    offline_build: dict[str, str], cloud_disk: Path, tmp_path: Path
) -> None:
    with aws_with_machines(cloud_disk, tmp_path) as (aws, fleet):
        aws.plan, aws.quotas[_VCPU_QUOTA] = "FREE", 2 * MACHINES
        environment = aws.environment | fleet.environment | {"AWS_DEFAULT_REGION": REGION}
        laptop = Laptop(tmp_path / "laptop", environment | offline_build)
        create_cluster(laptop, fleet, "aws")
        assert all(list_resources(aws).values())
        deploy_database(laptop, fleet)

        old_addresses = stop(laptop, fleet, "aws")
        start_from_another_network(laptop, fleet, old_addresses)
        expire_time_limit(fleet)
        assert aws.refused == []

        new_laptop = Laptop(tmp_path / "new-laptop", environment)
        assert "stopped" in new_laptop.pyswarm("deploy", "ls", "--provider", "aws", "--region", REGION)
        new_laptop.pyswarm("deploy", "down", "--name", "pyswarm", "--provider", "aws", "--region", REGION, "--yes")
        assert not any(list_resources(aws).values()), list_resources(aws)


def test_azure_keeps_a_database_over_a_stop(offline_build: dict[str, str], cloud_disk: Path, tmp_path: Path) -> None:
    with azure_with_machines(cloud_disk, tmp_path) as (azure, fleet):
        world = azure.world
        azure.tenant.make_student()
        world.quota["cores"] = 2 * MACHINES
        laptop = Laptop(tmp_path / "laptop", azure.environment(tmp_path / "bin") | fleet.environment | offline_build)
        create_cluster(laptop, fleet, "azure")
        deploy_database(laptop, fleet)

        old_addresses = stop(laptop, fleet, "azure")
        assert not any(vm.is_billed for vm in world.machines.values())
        # Azure's addresses are static, but their owner can replace them.
        for number, vm in enumerate(world.machines.values(), start=200):
            vm.public_address = f"198.51.100.{number}"
        start_from_another_network(laptop, fleet, old_addresses)
        expire_time_limit(fleet)
        assert not any(vm.is_billed for vm in world.machines.values())

        laptop.pyswarm("deploy", "down", typed="pyswarm\n")
        assert (world.groups, world.resources, world.machines) == ({}, {}, {})
        assert "pyswarm" not in [row["Name"] for row in laptop.rows("context", "ls")]


def create_cluster(laptop: Laptop, fleet: Fleet, provider: str) -> None:
    output = laptop.pyswarm("deploy", "up", provider, typed="y\n")
    assert "building the package" in output
    assert "A MONTH" in output
    assert "\n  pyswarm up\n" in output
    assert len(fleet.machines) == MACHINES


def deploy_database(laptop: Laptop, fleet: Fleet) -> None:
    laptop.write_project()
    laptop.pyswarm("image", "load", "--input", IMAGE_ARCHIVE)
    output = laptop.pyswarm("up")
    (address,) = [address for address in public_addresses(fleet) if address in output]
    assert fleet.open_ports() == ["22"]

    (remedy,) = re.findall("`pyswarm (deploy up .*)`", output)
    laptop.pyswarm(*remedy.split(), typed="y\n")
    until("PostgreSQL answers", lambda: sql(address, "select 1"))
    assert sql(address, "insert into rows select generate_series(1, 100)") == "INSERT 0 100"


def stop(laptop: Laptop, fleet: Fleet, provider: str) -> set[str]:
    """Set a time limit for later starts, stop the machines, and return the public addresses that they had."""
    addresses = public_addresses(fleet)
    laptop.pyswarm("deploy", "up", provider, "--stop-after", "4h", typed="y\n")
    assert "$" in laptop.pyswarm("deploy", "stop", typed="y\n")
    wait_until_stopped(fleet)
    return addresses


def start_from_another_network(laptop: Laptop, fleet: Fleet, old_addresses: set[str]) -> None:
    old_caller, fleet.caller = fleet.caller, "203.0.113.99"
    assert fleet.open_ports() == []
    laptop.pyswarm("deploy", "start")
    assert public_addresses(fleet).isdisjoint(old_addresses)
    assert fleet.open_ports(old_caller) == []

    assert [row["Status"] for row in laptop.rows("node", "ls")] == ["Ready"] * MACHINES
    address = min(public_addresses(fleet))
    assert until("PostgreSQL answers", lambda: sql(address, "select count(*), sum(id) from rows")) == "100|5050"
    assert "firewall" not in laptop.pyswarm("up")


def expire_time_limit(fleet: Fleet) -> None:
    """Check that this boot has armed the timer of --stop-after, and move its deadline into the past."""
    report_progress("the time limit expires")
    drop_ins = f"/run/systemd/system/{_TIMER}.d"
    for machine in fleet.machines.values():
        assert machine.check("systemctl", "show", "--value", "--property=NextElapseUSecMonotonic", _TIMER) == "4h\n"
        machine.shell(f"""
            mkdir -p {drop_ins}
            printf '[Timer]\\nOnBootSec=1\\n' > {drop_ins}/expired.conf
            systemd-run --on-active=5 --timer-property=AccuracySec=1 systemctl daemon-reload""")
    wait_until_stopped(fleet)


def wait_until_stopped(fleet: Fleet) -> None:
    until("the machines are off", lambda: not any(machine.is_on for machine in fleet.machines.values()))
    until("the cloud lists them as stopped", lambda: not public_addresses(fleet))
    assert len(fleet.cloud.machines()) == len(fleet.boots) == MACHINES, "a machine was deleted or replaced"


def public_addresses(fleet: Fleet) -> set[str]:
    return {machine.public_address for machine in fleet.cloud.machines().values() if machine.is_running}
