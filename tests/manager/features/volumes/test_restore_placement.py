"""Where the volumes of a lost node go while several restores run."""

from itertools import permutations

import pytest
from lib.worlds.cluster_volume_world import ClusterVolumeWorld, cluster
from lib.worlds.volume_world import mounting

from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.manager.features.volumes.cluster.explanation import with_cluster_volume_facts
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.lookup import one_volume
from pyswarm.manager.features.volumes.restore.request import restore
from pyswarm.manager.store.changes import Create
from pyswarm.proto.model.spec import Mount, ServiceSpec
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.volumes import BackupTarget


def local(name: str) -> Mount:
    return Mount(MountType.VOLUME, name, f"/{name}")


def destinations(specs: list[ServiceSpec], names: tuple[str, ...], *, finished: str = "") -> dict[str, str]:
    """Run the services on n1, lose that node, and start the restores in this order."""
    world = ClusterVolumeWorld()
    world.apply([Create(BackupTarget("offsite", url="/backups", key="k"))])
    for node_id in ("n2", "n3"):
        world.kill(node_id)
    world.run(*specs)
    for node_id in ("n2", "n3"):
        world.boot(node_id)
    world.kill("n1")
    world.settle()
    for name in names:
        volume = one_volume(world.snapshot, name, "")
        world.apply(restore(world.snapshot, volume, now=world.clock.now(), new_id=world.new_id).changes)
        if name == finished:
            world.settle()
    return {each.volumes[0].name: each.destination_node_id for each in world.operations()}


@pytest.mark.parametrize("mount", [local, cluster])
def test_unrelated_volumes_are_spread(mount) -> None:
    specs = [mounting(mount(name), name=name) for name in ("shop", "wiki")]
    assert destinations(specs, ("shop", "wiki")) == {"shop": "n2", "wiki": "n3"}


@pytest.mark.long
@pytest.mark.parametrize("names", list(permutations(("pg", "uploads", "wiki"))), ids=" ".join)
def test_a_tasks_local_and_cluster_volumes_go_to_one_node(names: tuple[str, ...]) -> None:
    nodes = destinations([mounting(cluster("pg"), local("uploads")), mounting(cluster("wiki"), name="wiki")], names)
    assert nodes["pg"] == nodes["uploads"]


def test_a_local_volume_joins_the_cluster_volume_that_was_restored_before() -> None:
    nodes = destinations([mounting(cluster("pg"), local("uploads"))], ("pg", "uploads"), finished="pg")
    assert nodes["pg"] == nodes["uploads"]


@pytest.mark.parametrize(
    ("names", "finished"), [(("pg", "settings"), ""), (("settings", "pg"), ""), (("pg", "settings"), "pg")]
)
def test_a_projects_lost_folder_does_not_keep_its_cluster_volume_from_being_restored(
    names: tuple[str, ...], finished: str
) -> None:
    folder = Mount(MountType.VOLUME, "settings", "/settings", single_node=True)
    nodes = destinations([mounting(cluster("pg"), folder)], names, finished=finished)
    assert nodes["pg"] == nodes["settings"]


def test_why_names_the_lost_folder_that_a_restored_cluster_volume_waits_for() -> None:
    world = ClusterVolumeWorld()
    world.apply([Create(BackupTarget("offsite", url="/backups", key="k"))])
    world.run(mounting(cluster("pg"), Mount(MountType.VOLUME, "settings", "/settings", single_node=True), name="web"))
    volume = one_volume(world.snapshot, "pg", "")
    world.kill(volume.node_id)
    world.settle()
    world.apply(restore(world.snapshot, volume, now=world.clock.now(), new_id=world.new_id).changes)
    world.settle()
    assert f"settings on {volume.node_id}" in world.wait_reason("web")
    explanation = with_cluster_volume_facts(
        world.snapshot, explain(world.snapshot, "web", []), world.clock.now(), PoolReports()
    )
    bring_back, no_backup, start_empty = explanation.remedies
    assert bring_back.startswith(f"Bring node {volume.node_id} back")
    assert no_backup.startswith("Volume settings has no backup")
    assert "volumes-of.n1=true n2`, then `pyswarm volume create settings`" in start_empty
    assert "off for good, remove the node: `pyswarm node rm n1`." in start_empty

    world.apply(remove_node(world.snapshot, "n1", force=False, now=world.clock.now()).changes)
    world.settle()
    explanation = with_cluster_volume_facts(
        world.snapshot, explain(world.snapshot, "web", []), world.clock.now(), PoolReports()
    )
    assert "then `pyswarm volume create settings`" in explanation.remedies[-1]
    assert "node rm" not in explanation.remedies[-1]
