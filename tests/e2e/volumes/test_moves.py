"""PostgreSQL and SQLite lose no acknowledged row in 20 moves, with the power of a host cut in each phase."""

from itertools import product

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.volumes.volume_lab import Databases, volumes_api, wait_for_phase

from pyswarm.proto.model.volumes import OperationPhase
from pyswarm.proto.v1 import volumes_pb2 as pb

pytestmark = pytest.mark.exhaustive

MOVES = 20
HANDOVER = (OperationPhase.STOPPING, OperationPhase.SEALING, OperationPhase.COPYING, OperationPhase.ACTIVATING)
PHASES = {"local": HANDOVER, "cluster": (OperationPhase.FETCHING, *HANDOVER)}


@pytest.mark.timeout(1500)
@pytest.mark.parametrize("driver", PHASES)
def test_no_acknowledged_row_is_lost_while_hosts_are_killed_in_each_phase(driver: str):
    with formed_lab(managers=3, workers=3) as lab:
        cluster = Cluster(lab)
        constraints = ("--constraint", "node.role==worker", "--constraint", "node.hostname!=w3")
        databases = Databases(cluster, "w3", *constraints, driver=driver)
        faults, moves = list(product(PHASES[driver], ("source", "destination", "leader"))), 0
        with databases.writing():
            while faults or moves < MOVES:
                source = databases.node()
                destination = "w2" if source == "w1" else "w1"
                fault = faults.pop(0) if faults else None
                has_moved = _move(cluster, source, destination, fault)
                assert has_moved or fault, "a move without a fault failed"
                databases.wait_for_rows(f"a move with the fault {fault}")
                assert databases.node() == (destination if has_moved else source)
                moves += has_moved
        acknowledged = databases.acknowledged()
        databases.check(acknowledged)
        print(f"{moves} moves; all {len(acknowledged[0])} rows of PostgreSQL and {len(acknowledged[1])} of SQLite")


def _move(cluster: Cluster, source: str, destination: str, fault: tuple[OperationPhase, str] | None) -> bool:
    """Move the volumes, with a host killed and booted again if there is a fault. Return whether they have moved."""
    leader = cluster.leader()
    with volumes_api(cluster, leader) as api:
        request = pb.MoveVolumeRequest(volume=pb.VolumeSelector(name="pg"), to_node=destination)
        operation_id = api.MoveVolume(request, timeout=20).id
        if fault is not None:
            phase, role = fault
            killed_in = wait_for_phase(api, operation_id, phase)
            cluster.lab.kill({"source": source, "destination": destination, "leader": leader}[role])
            print(f"killed the {role} in {killed_in.name}", flush=True)
    if fault is not None:
        cluster.recover()
    with volumes_api(cluster, cluster.leader()) as api:
        result = wait_for_phase(api, operation_id, OperationPhase.SUCCEEDED)
        cluster.until(lambda: _has_no_pending_copy(api), "the old copies to be taken out of use", 90)
    print(f"{source} to {destination}: {result.name}", flush=True)
    return result is OperationPhase.SUCCEEDED


def _has_no_pending_copy(api) -> bool:
    volumes = api.ListManagedVolumes(pb.ListManagedVolumesRequest(), timeout=20).volumes
    return all(copy.state == pb.COPY_STATE_RETAINED for volume in volumes for copy in volume.copies)
