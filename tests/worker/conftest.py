"""A machine whose network is a test's own."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.network.machine import Machine

from pyswarm.worker.kernel import namespaces


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    made = Machine(tmp_path / "machine")
    made.run(lambda: None)
    yield made
    namespaces.remove(made.path)


@pytest.fixture
def outside(machine: Machine, tmp_path: Path) -> Iterator[Path]:
    """The namespace of a machine beyond the uplink, at 10.9.0.2; the machine is 10.9.0.1."""
    path = tmp_path / "outside"
    machine.uplink_to(path)
    yield path
    namespaces.remove(path)
