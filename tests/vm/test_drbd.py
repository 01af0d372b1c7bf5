"""The runtime's `Drbd` passes the contract on real DRBD, in two user-mode Linux guests."""

import shlex
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.drbd_contract.beds import GuestBed
from lib.drbd_contract.cases import SIZE_BYTES, BlockCases, FileSystemCases, start_pair

from pyswarm.deploy.lab.switch import Switch
from pyswarm.proto.errors import FailedPrecondition

pytestmark = [pytest.mark.vm, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def guests() -> Iterator[GuestBed]:
    switch = Switch()
    switch.start()
    try:
        with tempfile.TemporaryDirectory(prefix="pyswarm-vm-") as directory:
            guests = GuestBed(Path(directory), switch)
            try:
                yield guests
            finally:
                guests.a.kill()
                guests.b.kill()
    finally:
        switch.stop()


@pytest.fixture
def bed(guests: GuestBed) -> Iterator[GuestBed]:
    yield guests
    for guest in (guests.a, guests.b):
        print(guest.shell("dmesg -c | grep drbd || true"))
        guest.clean_up()
    guests.heal()


class TestContract(BlockCases, FileSystemCases):
    pass


def test_a_lost_peer_is_noticed_in_about_three_seconds(bed: GuestBed):
    a, _ = start_pair(bed)
    bed.cut()
    cut_at = time.monotonic()
    bed.until(lambda: a.state().is_suspended)
    print(f"noticed after {time.monotonic() - cut_at:.1f} s")
    assert 1.5 < time.monotonic() - cut_at < 6


def test_a_standby_whose_disk_stalls_keeps_the_link(bed: GuestBed):
    directory = shlex.quote(str(bed.b.directory))
    image = shlex.quote(f"{bed.b.directory}.img")
    bed.b.shell(f"truncate -s 128M {image}; mkfs.btrfs -q {image}; mount -o loop {image} {directory}")
    try:
        a, b = start_pair(bed)
        b.shell(f"fsfreeze --freeze {directory}")
        a.write(2, 2)
        for _ in range(4):  # longer than the timeouts of pings and of the socket
            bed.pause()
        state, outcome = a.state(), a.outcome(2)
        b.shell(f"fsfreeze --unfreeze {directory}")
        assert (state.is_in_sync, outcome) == (True, None)
        bed.until(lambda: a.outcome(2))
    finally:
        bed.lose_power(bed.b)


def test_reading_the_state_removes_the_marker_of_a_crashed_promotion(bed: GuestBed):
    a, b = start_pair(bed)
    a.shell(f"touch {shlex.quote(str(a.directory))}/pyswarm-contract.alone")
    a.state()
    b.disconnect()
    bed.pause()
    assert a.state().is_suspended


def test_a_kernel_in_which_another_program_uses_drbd_is_refused(bed: GuestBed):
    bed.a.create(SIZE_BYTES)
    bed.a.shell("modprobe drbd; drbdsetup new-resource r0")
    try:
        with pytest.raises(FailedPrecondition, match="another program uses DRBD"):
            bed.a.attach()
    finally:
        bed.a.shell("drbdsetup down r0")
    assert bed.a.state() is None
