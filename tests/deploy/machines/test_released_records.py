"""The records of deployments that each release has written still open whole.

`released/COMMIT/PROVIDER` was written by that commit's code, with the defaults of its options.
"""

import json
from pathlib import Path

import msgspec
import pytest

from pyswarm.deploy.machines import providers, records
from pyswarm.deploy.machines.ssh.provider import ClaimedHosts

RELEASED = Path(__file__).with_name("released")


def name_of(path: Path) -> str:
    return str(path.relative_to(RELEASED))


@pytest.mark.parametrize("directory", sorted(RELEASED.glob("*/*")), ids=name_of)
def test_a_record_keeps_every_value_and_its_provider_knows_every_option(directory: Path) -> None:
    record = records.read(directory)
    assert record is not None
    stored = json.loads((directory / "deployment.json").read_text())
    assert stored.items() <= json.loads(msgspec.json.encode(record)).items()
    assert record.options.values.keys() <= {option.name for option in providers.load_spec(record.provider).options}


@pytest.mark.parametrize("file", sorted(RELEASED.glob("*/ssh/machines.json")), ids=name_of)
def test_the_hosts_of_an_ssh_deployment_stay_claimed(file: Path) -> None:
    assert json.loads(msgspec.json.encode(records.read_file(file, ClaimedHosts))) == json.loads(file.read_text())
