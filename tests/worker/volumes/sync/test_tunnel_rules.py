"""The peers and rules of the tunnel of synchronous standbys."""

import base64
from functools import partial

import msgspec
import pytest

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.nft import run_once
from pyswarm.worker.volumes.sync.tunnel_rules import TABLE, Pairing, current_pairings, pairing_of, table


def pairing(*, device: int, node: int, key: bytes) -> Pairing:
    job = pb.VolumeJob(peer_address=f"10.9.0.{node}")
    job.order.device.number, job.order.peer_public_key = device, base64.b64encode(key * 32).decode()
    job.order.own_address, job.order.peer_address = "241.0.0.1", f"241.0.0.{node}"
    return pairing_of(job, 7947)


FIRST = pairing(device=1, node=2, key=b"a")


def test_a_reused_number_takes_the_access_from_its_previous_owner():
    for later in (pairing(device=1, node=3, key=b"b"), pairing(device=2, node=2, key=b"b")):
        assert current_pairings([FIRST, later]) == [later]
    for later in (pairing(device=2, node=2, key=b"a"), pairing(device=2, node=3, key=b"b")):
        assert current_pairings([FIRST, later]) == [FIRST, later]


def test_a_peer_without_a_key_is_refused():
    with pytest.raises(FailedPrecondition, match="no WireGuard key"):
        pairing(device=1, node=2, key=b"")


def test_a_stored_pairing_equals_the_original():
    assert msgspec.json.decode(msgspec.json.encode(FIRST), type=Pairing) == FIRST


@pytest.mark.kernel
def test_the_kernel_accepts_the_rules():
    namespaces.run_in_temporary(partial(run_once, table(TABLE, [FIRST])))
