"""The model of DRBD passes the contract, and a simulator can branch from any of its states."""

import random
from contextlib import suppress
from functools import partial

import pytest
from lib.drbd_contract.beds import ModelBed
from lib.drbd_contract.cases import BlockCases, freeze, start_pair

from pyswarm.agent_runtime.pool.devices.drbd_state import Connection, Disk
from pyswarm.proto.errors import FailedPrecondition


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


@pytest.mark.long
def test_after_any_calls_and_faults_a_pair_in_sync_has_equal_data():
    compared = 0
    for seed in range(40):
        bed, chance = ModelBed(), random.Random(seed)
        start_pair(bed)
        for value in range(2, 100):
            with suppress(FailedPrecondition):
                _act(bed, chance, value)
            nodes = bed.model.resources
            is_quiet = len(nodes) == 2 and bed.model.is_link_working("a") and not any(bed.model.possible_steps())
            if is_quiet and bed.a.state().is_in_sync:
                compared += 1
                assert bed.model.storages["a"].data == bed.model.storages["b"].data, seed
    assert compared > 200


def _act(bed: ModelBed, chance: random.Random, value: int) -> None:
    host = chance.choice((bed.a, bed.b))
    steps = [partial(bed.model.take, step) for step in bed.model.possible_steps()]
    repairs = [bed.heal, bed.pause, host.attach, partial(host.connect, chance.random() < 0.3)]
    calls = [host.disconnect, host.demote, host.resume, host.down, partial(host.promote, is_alone=True)]
    faults = [bed.cut, host.lose_power]
    chance.choice([*steps, *repairs, partial(host.write, value % 4, value)] * 3 + calls + faults)()
