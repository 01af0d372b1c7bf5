"""The model of DRBD passes the contract, and a simulator can branch from any of its states."""

import pytest
from lib.drbd_contract.beds import ModelBed
from lib.drbd_contract.cases import BlockCases, freeze, start_pair

from pyswarm.agent_runtime.pool.devices.drbd_state import Connection, Disk


@pytest.fixture
def bed() -> ModelBed:
    return ModelBed()


class TestContract(BlockCases):
    pass


def test_a_copy_changes_without_its_original(bed: ModelBed):
    start_pair(bed)
    freeze(bed)
    before, twin = bed.model.fingerprint(), bed.model.copy()
    assert twin.fingerprint() == before
    twin.resume("a")
    assert bed.model.fingerprint() == before != twin.fingerprint()


def test_each_side_notices_a_cut_by_itself(bed: ModelBed):
    a, b = start_pair(bed)
    bed.cut()
    bed.model.notice("b")
    bed.heal()
    assert (a.state().is_in_sync, b.state().connection) == (True, Connection.CONNECTING)
    assert list(bed.model.possible_steps()) == [("notice", "a")]


def test_an_interrupted_resynchronization_suspends_nothing_and_continues(bed: ModelBed):
    a, b = start_pair(bed)
    b.down()
    for block in (2, 3):
        a.write(block, block)
    b.attach()
    b.connect()
    bed.until(lambda: b.stored(2) == 2)
    bed.cut()
    bed.pause()
    assert (a.state().is_suspended, b.state().disk, b.stored(3)) == (False, Disk.INCONSISTENT, 0)
    bed.heal()
    bed.pause()
    assert (b.state().is_in_sync, b.stored(3)) == (True, 3)
