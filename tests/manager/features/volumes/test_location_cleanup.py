"""The record of a copy goes when its data does, and not before."""

import pytest
from lib.worlds.volume_world import BIND, LOCAL, NFS, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.features.volumes.local import location_cleanup
from pyswarm.manager.features.volumes.local.location_cleanup import gone_volumes, unneeded_locations
from pyswarm.manager.store.changes import Delete
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageReport, NodeVolume
from pyswarm.proto.v1.runtime_pb2 import Volume


def left_by_removed_service(*mounts: Mount) -> Snapshot:
    world = VolumeWorld()
    world.run(mounting(*mounts))
    world.remove("db")
    world.settle()
    return world.snapshot


@pytest.mark.parametrize(
    ("report", "is_gone"),
    [
        (NodeStorageReport(removed_volumes=["pg"]), True),
        (NodeStorageReport(removed_volumes=["pg"], volumes=[NodeVolume(volume=Volume(name="pg"))]), False),
        (NodeStorageReport(), False),
    ],
    ids=["removed", "created again", "on a disk that is not mounted"],
)
def test_a_volume_is_forgotten_once_a_user_has_removed_it(report: NodeStorageReport, is_gone: bool):
    unneeded = unneeded_locations(left_by_removed_service(LOCAL))
    assert not unneeded.to_delete
    assert bool(gone_volumes(unneeded.to_verify["n1"], report)) is is_gone


def test_a_volume_that_a_service_without_tasks_needs_is_never_forgotten():
    world = VolumeWorld()
    world.run(mounting(LOCAL))
    world.run(mounting(LOCAL, replicas=0))
    assert unneeded_locations(world.snapshot) == ([], {})


def test_a_replica_remembers_its_volume_on_a_node_that_was_removed(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(location_cleanup, "UNVERIFIABLE_MAX", 1)
    world = VolumeWorld()
    mounts = (LOCAL, replace(LOCAL, source="logs", target="/logs"))
    world.run(mounting(*mounts))
    world.run(mounting(*mounts, replicas=0))
    world.apply([Delete("node", "n1")])
    assert unneeded_locations(world.snapshot) == ([], {})


def test_records_that_no_node_can_verify_are_bounded(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(location_cleanup, "UNVERIFIABLE_MAX", 1)
    paths = [replace(BIND, source=path, target=path) for path in ("/srv/a", "/srv/b")]
    unneeded = unneeded_locations(left_by_removed_service(*paths))
    assert [location.storage.name for location in unneeded.to_delete] == ["/srv/a"]


def test_shared_storage_is_forgotten_once_the_node_no_longer_has_its_options():
    locations = unneeded_locations(left_by_removed_service(NFS)).to_verify["n1"]
    assert not gone_volumes(locations, NodeStorageReport(volumes=[NodeVolume(volume=Volume(name="pg"))]))
    assert gone_volumes(locations, NodeStorageReport()) == locations
