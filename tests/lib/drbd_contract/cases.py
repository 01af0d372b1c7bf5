"""What the runtime relies on in DRBD. A test class inherits the cases, and its module provides the fixture `bed`."""

from typing import Any

import pytest
from lib.drbd_contract.beds import Bed
from lib.drbd_contract.host import BLOCK_BYTES

from pyswarm.agent_runtime.pool.devices.drbd_state import Connection, Disk
from pyswarm.proto.errors import FailedPrecondition

MIB = 1 << 20
SIZE_BYTES = 16 * MIB
LAST_BLOCK_AFTER_GROWTH = 2 * SIZE_BYTES // BLOCK_BYTES - 1


def start_pair(bed: Bed) -> tuple[Any, Any]:
    """Return a primary and its standby, in sync, with the value 1 in block 1."""
    for host in (bed.a, bed.b):
        host.create(SIZE_BYTES)
        host.attach()
    bed.a.promote(is_new=True)
    connect(bed, bed.a, bed.b)
    commit(bed, bed.a, 1)
    return bed.a, bed.b


def connect(bed: Bed, *hosts: Any) -> None:
    for host in hosts:
        host.connect()
    wait_for_sync(bed)


def wait_for_sync(bed: Bed) -> None:
    bed.until(lambda: bed.a.state().is_in_sync and bed.b.state().is_in_sync)


def commit(bed: Bed, host: Any, block: int, value: int = 0) -> None:
    """The value defaults to the block's number."""
    host.write(block, value or block)
    bed.until(lambda: host.outcome(value or block) is not None)
    assert host.outcome(value or block)


def freeze(bed: Bed) -> None:
    """Cut the link under a write of the value 2 to block 2."""
    bed.cut()
    bed.a.write(2, 2)
    bed.until(lambda: bed.a.state().is_suspended and bed.b.state().connection is Connection.CONNECTING)


def fail_over(bed: Bed) -> None:
    freeze(bed)
    bed.b.disconnect()
    bed.b.promote(is_alone=True)
    commit(bed, bed.b, 3)


def step_down(bed: Bed) -> None:
    bed.a.disconnect()
    bed.a.resume()
    bed.until(lambda: bed.a.outcome(2))
    bed.a.demote()


def refused() -> Any:
    return pytest.raises(FailedPrecondition, match="drbdsetup")


class BlockCases:
    def test_a_new_disk_is_inconsistent_until_it_is_promoted_as_new(self, bed: Bed):
        assert bed.a.state() is None
        bed.a.create(SIZE_BYTES)
        bed.a.attach()
        state = bed.a.state()
        assert (state.disk, state.connection) == (Disk.INCONSISTENT, Connection.STANDALONE)
        assert state.size_bytes == SIZE_BYTES
        with refused():
            bed.a.promote(is_alone=True)
        bed.a.promote(is_new=True)
        commit(bed, bed.a, 1)
        for repeatable in (bed.a.disconnect, bed.a.down, bed.a.down):
            repeatable()
        assert bed.a.state() is None

    def test_two_new_disks_may_connect_before_one_is_promoted(self, bed: Bed):
        for host in (bed.a, bed.b):
            host.create(SIZE_BYTES)
            host.attach()
            host.connect()
        bed.until(lambda: bed.a.state().peer_disk is bed.b.state().peer_disk is Disk.INCONSISTENT)
        bed.a.promote(is_new=True)
        wait_for_sync(bed)

    def test_an_acknowledged_write_survives_the_power_loss_of_both(self, bed: Bed):
        a, b = start_pair(bed)
        assert b.state().is_peer_primary
        with refused():
            b.promote(is_alone=True)
        commit(bed, a, 2)
        for host in (b, a):
            bed.lose_power(host)
        for host in (a, b):
            host.attach()
            assert (host.stored(2), host.state().disk) == (2, Disk.CONSISTENT)
        with refused():
            a.promote()
        connect(bed, a, b)
        a.promote()

    def test_a_standby_that_leaves_by_agreement_lets_the_primary_continue(self, bed: Bed):
        a, b = start_pair(bed)
        b.disconnect_by_agreement()
        commit(bed, a, 2)
        assert (a.state().peer_disk, b.state().disk) == (Disk.OUTDATED, Disk.OUTDATED)
        with refused():
            b.promote(is_alone=True)

    def test_a_standby_that_goes_down_is_outdated(self, bed: Bed):
        a, b = start_pair(bed)
        b.down()
        commit(bed, a, 2)
        b.attach()
        assert b.state().disk is Disk.OUTDATED
        connect(bed, b)
        assert b.stored(2) == 2

    def test_secondaries_that_go_down_are_consistent(self, bed: Bed):
        a, b = start_pair(bed)
        a.demote()
        bed.until(lambda: not b.state().is_peer_primary)
        a.down()
        bed.until(lambda: b.state().connection is Connection.CONNECTING)
        assert (b.state().disk, b.state().peer_disk) == (Disk.UP_TO_DATE, Disk.UNKNOWN)
        b.down()
        for host in (a, b):
            host.attach()
            assert host.state().disk is Disk.CONSISTENT
        a.promote(is_alone=True)
        assert (a.state().disk, a.state().is_suspended) == (Disk.UP_TO_DATE, False)

    def test_a_forced_disconnect_suspends_the_primary_and_the_standby_takes_over(self, bed: Bed):
        a, b = start_pair(bed)
        b.disconnect()
        assert (b.state().connection, b.state().disk) == (Connection.STANDALONE, Disk.UP_TO_DATE)
        a.write(2, 2)
        bed.until(lambda: a.state().is_suspended)
        with refused():
            b.promote()
        b.promote(is_alone=True)
        commit(bed, b, 3)
        assert (a.outcome(2), b.state().peer_disk) == (None, Disk.OUTDATED)

    def test_a_suspended_primary_continues_when_the_link_returns(self, bed: Bed):
        a, b = start_pair(bed)
        freeze(bed)
        bed.pause()
        assert (a.state().is_suspended, a.outcome(2)) == (True, None)
        bed.heal()
        bed.until(lambda: a.outcome(2))
        assert b.stored(2) == 2
        wait_for_sync(bed)

    def test_resuming_acknowledges_the_waiting_write_and_lasts_until_the_next_lost_link(self, bed: Bed):
        a, b = start_pair(bed)
        freeze(bed)
        a.resume()
        bed.until(lambda: a.outcome(2))
        bed.pause()
        a.disconnect()
        a.connect()
        commit(bed, a, 3)
        assert (a.state().is_suspended, a.state().peer_disk) == (False, Disk.UNKNOWN)
        assert a.state().out_of_sync_bytes == 2 * BLOCK_BYTES
        assert (b.state().disk, b.stored(2)) == (Disk.UP_TO_DATE, 0)
        bed.heal()
        wait_for_sync(bed)
        assert (b.stored(2), b.stored(3)) == (2, 3)
        bed.cut()
        bed.until(lambda: a.state().is_suspended)

    def test_a_suspended_primary_acknowledges_its_waiting_write_when_it_meets_a_rebooted_standby(self, bed: Bed):
        a, b = start_pair(bed)
        freeze(bed)
        bed.lose_power(b)
        b.attach()
        assert b.state().disk is Disk.CONSISTENT
        b.connect()
        bed.heal()
        bed.until(lambda: a.outcome(2))
        wait_for_sync(bed)
        assert (b.stored(2), a.state().is_suspended) == (2, False)

    def test_the_old_primary_cannot_connect_to_the_new_one_and_stays_suspended(self, bed: Bed):
        a, b = start_pair(bed)
        fail_over(bed)
        b.connect()
        bed.heal()
        bed.until(lambda: Connection.STANDALONE in (a.state().connection, b.state().connection))
        bed.pause()
        assert (a.state().is_suspended, a.outcome(2), a.stored(3)) == (True, None, 0)
        commit(bed, b, 4)
        with refused():
            a.demote()

    def test_the_old_primary_needs_discard_and_then_receives_only_the_differences(self, bed: Bed):
        a, b = start_pair(bed)
        fail_over(bed)
        step_down(bed)
        bed.heal()
        for host in (a, b):
            host.connect()
        bed.until(lambda: Connection.STANDALONE in (a.state().connection, b.state().connection))
        for host in (a, b):
            host.disconnect()
        a.connect(discard=True)
        connect(bed, b)
        assert [a.stored(block) for block in (1, 2, 3)] == [1, 0, 3]
        assert 0 < a.received_bytes() <= MIB

    def test_discard_does_nothing_without_a_split_brain(self, bed: Bed):
        a, b = start_pair(bed)
        freeze(bed)
        step_down(bed)
        a.connect(discard=True)
        bed.heal()
        wait_for_sync(bed)
        assert (a.stored(2), b.stored(2)) == (2, 2)

    def test_a_primary_refuses_to_receive_from_a_newer_secondary(self, bed: Bed):
        a, b = start_pair(bed)
        fail_over(bed)
        b.demote()
        b.connect()
        bed.heal()
        bed.until(lambda: a.state().connection is Connection.STANDALONE)
        assert (a.state().is_suspended, a.outcome(2), b.stored(3)) == (True, None, 3)

    def test_disks_of_different_origins_do_not_connect(self, bed: Bed):
        for host in (bed.a, bed.b):
            host.create(SIZE_BYTES)
            host.attach()
            host.promote(is_new=True)
            host.demote()
            host.connect()
        bed.until(lambda: Connection.STANDALONE in (bed.a.state().connection, bed.b.state().connection))

    def test_a_swap_while_connected_copies_nothing(self, bed: Bed):
        a, b = start_pair(bed)
        received_bytes = a.received_bytes()
        a.demote()
        bed.until(lambda: not b.state().is_peer_primary)
        b.promote()
        assert (b.state().is_in_sync, a.received_bytes()) == (True, received_bytes)
        commit(bed, b, 2)
        assert a.stored(2) == 2

    def test_a_crashed_primary_receives_from_its_successor_without_discard(self, bed: Bed):
        a, b = start_pair(bed)
        fail_over(bed)
        bed.lose_power(a)
        a.attach()
        assert a.state().disk is Disk.CONSISTENT
        bed.heal()
        connect(bed, a, b)
        assert [a.stored(block) for block in (1, 2, 3)] == [1, 0, 3]

    def test_a_primary_that_was_resumed_alone_is_only_consistent_after_a_power_loss(self, bed: Bed):
        a, b = start_pair(bed)
        freeze(bed)
        a.resume()
        commit(bed, a, 3)
        bed.lose_power(a)
        a.attach()
        assert (a.state().disk, a.state().peer_disk) == (Disk.CONSISTENT, Disk.UNKNOWN)
        bed.heal()
        connect(bed, a)
        assert b.stored(3) == 3

    def test_a_primary_that_was_promoted_alone_needs_no_permission_after_a_power_loss(self, bed: Bed):
        _, b = start_pair(bed)
        fail_over(bed)
        bed.lose_power(b)
        b.attach()
        assert (b.state().disk, b.state().peer_disk) == (Disk.UP_TO_DATE, Disk.OUTDATED)
        b.promote()

    def test_a_primary_continues_when_the_standby_loses_its_disk(self, bed: Bed):
        a, b = start_pair(bed)
        b.fail_disk()
        commit(bed, a, 2)
        bed.until(lambda: a.state().peer_disk is b.state().disk is Disk.DISKLESS)
        commit(bed, a, 3)
        b.down()
        bed.until(lambda: a.state().is_suspended)
        b.repair_disk()
        b.attach()
        assert (b.state().disk, b.stored(3)) == (Disk.CONSISTENT, 0)
        connect(bed, b)
        assert (b.stored(2), b.stored(3), a.state().is_suspended) == (2, 3, False)

    def test_a_primary_without_a_disk_writes_to_the_standby_and_can_swap(self, bed: Bed):
        a, b = start_pair(bed)
        a.fail_disk()
        commit(bed, a, 2)
        bed.until(lambda: a.state().disk is b.state().peer_disk is Disk.DISKLESS)
        commit(bed, a, 3)
        with refused():
            b.down()
        a.demote()
        bed.until(lambda: not b.state().is_peer_primary)
        b.promote()
        assert (b.stored(2), b.stored(3)) == (2, 3)

    def test_a_primary_without_a_disk_fails_its_writes_when_the_link_breaks(self, bed: Bed):
        a, _ = start_pair(bed)
        a.fail_disk()
        commit(bed, a, 2)
        bed.until(lambda: a.state().disk is Disk.DISKLESS)
        bed.cut()
        a.write(3, 3)
        bed.until(lambda: a.outcome(3) is not None)
        assert (a.outcome(3), a.state().is_suspended) == (False, False)

    @pytest.mark.parametrize("peer", ["blank", "diskless"])
    def test_an_outdated_disk_becomes_up_to_date_when_it_meets_a_peer_without_data(self, bed: Bed, peer: str):
        a, b = start_pair(bed)
        b.down()
        commit(bed, a, 2)
        if peer == "blank":
            a.down()
            a.create(SIZE_BYTES)
            a.attach()
        else:
            a.fail_disk()
            a.write(3, 3)
            bed.until(lambda: a.outcome(3) is False and a.state().disk is Disk.DISKLESS)
            a.demote()
            a.disconnect()
        b.attach()
        for host in (a, b):
            host.connect()
        bed.until(lambda: b.state().disk is Disk.UP_TO_DATE)
        assert b.stored(2) == 0

    @pytest.mark.parametrize("size_bytes", [2 * SIZE_BYTES, 70 << 30], ids=["a little", "beyond the metadata"])
    def test_a_connected_pair_grows_once_both_are_extended_and_stays_in_sync(self, bed: Bed, size_bytes: int):
        a, b = start_pair(bed)
        a.extend(size_bytes)
        a.resize()
        assert a.state().size_bytes == SIZE_BYTES
        b.extend(size_bytes)

        def has_grown() -> bool:
            a.resize()
            assert a.state().is_in_sync
            return bool(a.state().size_bytes == b.state().size_bytes == size_bytes)

        bed.until(has_grown)
        commit(bed, a, size_bytes // BLOCK_BYTES - 1, 2)
        assert (b.stored(size_bytes // BLOCK_BYTES - 1), b.state().is_in_sync) == (2, True)
        b.down()
        b.attach()
        assert b.state().size_bytes == size_bytes

    def test_a_standby_that_missed_a_growth_is_refused_until_it_is_extended(self, bed: Bed):
        a, b = start_pair(bed)
        b.down()
        a.extend(2 * SIZE_BYTES)
        a.resize()
        commit(bed, a, LAST_BLOCK_AFTER_GROWTH, 2)
        b.attach()
        b.connect()
        bed.until(lambda: a.state().connection is Connection.STANDALONE)
        b.extend(2 * SIZE_BYTES)
        b.disconnect()
        connect(bed, a, b)
        assert (b.state().size_bytes, b.stored(LAST_BLOCK_AFTER_GROWTH)) == (2 * SIZE_BYTES, 2)

    def test_a_new_standby_receives_the_data_but_not_the_zeros(self, bed: Bed):
        a, b = start_pair(bed)
        b.down()
        b.create(SIZE_BYTES)
        b.attach()
        assert b.state().disk is Disk.INCONSISTENT
        connect(bed, b)
        assert (b.stored(1), a.state().out_of_sync_bytes) == (1, 0)
        assert 0 < b.received_bytes() <= MIB


class FileSystemCases:
    def test_btrfs_answers_from_its_cache_while_suspended_and_mounts_on_the_promoted_standby(self, bed: Bed):
        a, b = bed.a, bed.b
        for host in (a, b):
            host.create(128 * MIB)
        a.make_file_system()
        for host in (a, b):
            host.attach()
        a.promote(is_new=True)
        connect(bed, a, b)
        a.mount()
        assert a.logical_block_bytes() == 4096
        a.write_file("first", "committed")
        bed.until(lambda: a.outcome("first"))
        with refused():
            a.demote()
        b.disconnect()
        bed.until(lambda: a.state().is_suspended)
        a.write_file("second", "never acknowledged")
        b.promote(is_alone=True)
        b.mount()
        assert (b.read_file("first"), b.read_file("second")) == ("committed", None)
        assert (a.read_file("first"), a.outcome("second")) == ("committed", None)
        a.disconnect()
        a.resume()
        a.finish()
        a.demote()
        a.connect(discard=True)
        connect(bed, b)
        b.unmount()
        b.demote()
        bed.until(lambda: not a.state().is_peer_primary)
        a.promote()
        a.mount()
        assert (a.read_file("first"), a.read_file("second")) == ("committed", None)
