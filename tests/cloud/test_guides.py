"""The commands at the top of each cloud's guide, read from the page and typed in a new virtual environment."""

import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from lib.aws.template import REGION
from lib.cloud.azure_machines import azure_with_machines
from lib.cloud.ec2_machines import aws_with_machines, list_resources
from lib.cloud.fleet import Fleet, report_progress, until
from lib.cloud.guide_reader import GuideReader, guide_commands
from lib.cloud.laptop import IMAGE_ARCHIVE, sql

pytestmark = [pytest.mark.cloud, pytest.mark.e2e, pytest.mark.timeout(10800)]

_VCPU_QUOTA = "L-1216C47A"
_VCPUS_OF_ONE_MACHINE = 2
_IMPORT_EXTENSIONS = (
    "/opt/pyswarm/bin/python3 -I -c 'from pyswarm.agent_runtime.kernel import _executor, _unlocked; "
    "from pyswarm.manager.store import _untrack'"
)
"""A node would run without them, only more slowly."""


@pytest.fixture
def reader(tmp_path: Path, cloud: str, python_version: str, client: str) -> GuideReader:
    reader = GuideReader(tmp_path / "home", python_version=python_version)
    if client == "clone":
        reader.install(guide_commands(f"{cloud}.md")[0], folder=reader.clone)
    else:
        reader.imitate_macos(folder=tmp_path)
        (line,) = guide_commands("../reference/installing.md", heading="## The client for a cloud")
        reader.install(line.replace("REPOSITORY_URL", reader.clone.as_uri()), folder=tmp_path)
        shutil.rmtree(reader.clone)

    reader.build_once()
    reader.laptop.write_project()
    return reader


@pytest.mark.parametrize(
    ("cloud", "python_version", "client"),
    [
        *((cloud, version, "clone") for cloud in ("aws", "azure") for version in ("3.11", "3.14")),
        ("aws", "3.14", "url-on-macos"),
    ],
)
def test_the_guide_leads_to_a_running_service(
    reader: GuideReader, cloud: str, cloud_disk: Path, tmp_path: Path
) -> None:
    # The mock's `az` is logged in already.
    deploy_up, up, stop, start, down = [line for line in guide_commands(f"{cloud}.md")[1:] if line != "az login"]
    account = {"aws": aws_account, "azure": azure_account}[cloud]

    with account(reader, cloud_disk, tmp_path) as fleet:
        assert "building the package" in reader.type(deploy_up, answer="y\n")

        reader.type(f"pyswarm image load --input {IMAGE_ARCHIVE}")  # there is no registry
        output = reader.type(f"{up} --wait-timeout 15m")  # on an emulated machine, initdb can take minutes
        (open_the_port,) = re.findall("`(pyswarm deploy up .*)`", output)
        reader.type(open_the_port, answer="y\n")
        wait_for_database(fleet)
        reader.type("pyswarm service ls")
        reader.type(f"pyswarm deploy exec -- {_IMPORT_EXTENSIONS}")

        reader.type(stop, answer="y\n")
        until("the machines are off", lambda: not any(machine.is_on for machine in fleet.machines.values()))
        reader.type(start)
        wait_for_database(fleet)

        reader.type(down, answer="pyswarm\n")


@contextmanager
def aws_account(reader: GuideReader, disk: Path, folder: Path) -> Iterator[Fleet]:
    with aws_with_machines(disk, folder) as (aws, fleet):
        aws.plan, aws.quotas[_VCPU_QUOTA] = "FREE", _VCPUS_OF_ONE_MACHINE
        reader.log_in(aws.environment | fleet.environment | {"AWS_DEFAULT_REGION": REGION})
        yield fleet
        assert not any(list_resources(aws).values()), list_resources(aws)


@contextmanager
def azure_account(reader: GuideReader, disk: Path, folder: Path) -> Iterator[Fleet]:
    with azure_with_machines(disk, folder) as (azure, fleet):
        azure.tenant.make_student()
        azure.world.quota["cores"] = _VCPUS_OF_ONE_MACHINE
        reader.log_in(azure.environment(reader.programs) | fleet.environment)
        yield fleet
        assert (azure.world.groups, azure.world.resources, azure.world.machines) == ({}, {}, {})


def wait_for_database(fleet: Fleet) -> None:
    (machine,) = fleet.cloud.machines().values()
    version = until("PostgreSQL answers", lambda: sql(machine.public_address, "select version()"))
    report_progress(f"{machine.public_address} answers: {version}")
