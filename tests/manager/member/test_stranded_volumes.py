"""After a restore, the report lists the services that wait for a removed node, and how to reattach their data."""

from pathlib import Path

from lib.worlds.volume_world import LOCAL, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.cli.view.cluster.membership import stranded_volumes_text
from pyswarm.manager.member.stranded_volumes import stranded_volumes
from pyswarm.proto.model.states import VolumePolicy
from pyswarm.proto.paths import NodePaths


def test_each_removed_node_is_listed_with_its_services_and_a_command(tmp_path: Path):
    world, paths = VolumeWorld(), NodePaths(tmp_path)
    world.run(
        mounting(replace(LOCAL, source="pg-{{.Task.Slot}}"), on="n1"),
        mounting(replace(LOCAL, source="mail"), name="mail", on="n2"),
        mounting(replace(LOCAL, source="files"), name="files", on="n3"),
        replace(mounting(replace(LOCAL, source="cache"), name="cache", on="n1"), volume_policy=VolumePolicy.EMPTY),
    )
    assert stranded_volumes_text(stranded_volumes(world.snapshot, paths, "new")) == ""
    world.remove_node("n1")
    world.remove_node("n2")
    (paths.volumes / "pg-1").mkdir(parents=True)
    assert stranded_volumes_text(stranded_volumes(world.snapshot, paths, "new")).strip().splitlines() == [
        "These services wait for the volumes of the removed node n1: db.",
        "Volumes: pg-1.",
        "This machine has volumes of these names. If they hold that data, reattach them:",
        "",
        "    pyswarm node update --label-add pyswarm.volumes-of.n1=true new",
        "",
        "These services wait for the volumes of the removed node n2: mail.",
        "Volumes: mail.",
        "Join that machine again, or copy its volumes to a node, and reattach them there:",
        "",
        "    pyswarm node update --label-add pyswarm.volumes-of.n2=true NODE",
    ]
