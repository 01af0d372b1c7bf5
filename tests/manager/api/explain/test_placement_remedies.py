"""The remedies of `why` when few nodes remain, as after a restore."""

from lib.specs.builders import a_node
from lib.worlds.volume_world import VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import Mount, Placement
from pyswarm.proto.model.states import MountType, TaskState


def remedies(world: VolumeWorld) -> str:
    return " ".join(explain(world.snapshot, "db", []).remedies)


def test_the_node_that_is_up_gets_every_fix_although_a_lost_one_fits_better():
    world = VolumeWorld(1)
    world.run(mounting(constraints=("node.id!=n2", "node.hostname!=n2")))
    world.kill("n1")
    world.join(a_node("n2"))
    world.drain("n2")
    world.settle()
    assert remedies(world).startswith("Bring node n1 back")
    assert "--availability active n2" in remedies(world)
    assert "--constraint-rm 'node.id!=n2' --constraint-rm 'node.hostname!=n2' db" in remedies(world)


def test_replicas_share_a_node_once_their_anti_affinity_is_dropped():
    world, spec = VolumeWorld(1), mounting(replicas=2)
    apart = replace(spec.task_template, placement=Placement(affinities=("service!=db",)))
    world.run(replace(spec, task_template=apart))
    assert "--affinity-rm 'service!=db' db" in remedies(world)
    world.run(spec)
    assert world.nodes_of("db") == ["n1", "n1"]


def test_only_the_host_path_that_failed_is_named():
    world = VolumeWorld(1)
    world.run(mounting(*(Mount(MountType.BIND, path, f"/mnt{path}") for path in ("/srv", "/srv/conf"))))
    (task,) = world.running("db")
    status = replace(task.status, state=TaskState.FAILED, err="cannot mount /srv/conf on /mnt/srv/conf")
    world.apply([Update(replace(task, status=status))])
    assert remedies(world).startswith("Check host path /srv/conf on node n1")
