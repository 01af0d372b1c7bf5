"""What `pyswarm why` reports for tasks that wait for the node that has their volumes."""

from lib.specs.builders import a_service_spec
from lib.worlds.world import World

from pyswarm.manager.api.control.explain import explain
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.core.operations.nodes import remove_node
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import Availability, MountType

WITHOUT = (
    "If that data is not needed, start the task elsewhere with empty volumes: "
    "`pyswarm service update --failover always db` (in its file, `deploy.failover: always`)."
)


def a_world() -> tuple[World, str]:
    """Return a world in which `db` runs, and its node."""
    world = World(nodes=3)
    container = ContainerSpec("db:1", mounts=(Mount(MountType.VOLUME, source="data", target="/data"),))
    world.create(a_service_spec("db", container=container))
    world.settle()
    (task,) = world.running("db")
    return world, task.node_id


def why(world: World, name: str) -> Explanation:
    return explain(world.snapshot, name, [])


def test_the_node_is_named_with_remedies_with_and_without_the_data():
    world, data_node = a_world()
    world.kill(data_node)
    world.settle()
    explanation = why(world, "db")
    assert explanation.facts[-1].startswith(f"1 pending: waits for node {data_node}, which has its volumes and is down")
    assert [group.nodes for group in explanation.groups] == [(data_node,)]
    bring_back, restore, without = explanation.remedies
    assert (bring_back, without) == (f"Bring node {data_node} back: no write is lost then.", WITHOUT)
    assert restore == "Volume data has no backup or saved copy to continue from."
    (waiting,) = [task for task in world.tasks("db") if task.is_live]
    assert why(world, waiting.id).remedies == explanation.remedies


def test_a_drained_node_gets_the_remedy_to_reactivate_it():
    world, data_node = a_world()
    world.drain(data_node, Availability.DRAIN)
    world.settle()
    assert why(world, "db").remedies == (
        f"Let node {data_node} take tasks: `pyswarm node update --availability active {data_node}`.",
        "Move its volumes to another node, and it follows them: `pyswarm volume move data --to NODE`.",
        WITHOUT,
    )


def test_a_task_that_waits_for_its_drained_node_is_not_called_starting():
    world, data_node = a_world()
    world.drain(data_node, Availability.DRAIN)
    world.settle()
    (waiting,) = [task for task in world.tasks("db") if task.is_live]
    facts = explain(world.snapshot, "db", [], now=waiting.status.timestamp + 1).facts
    assert facts[0].endswith(": its task is waiting for a node")
    assert facts[-1].startswith(f"1 pending: waits for node {data_node}, which has its volumes")


def test_a_removed_node_gets_the_remedy_to_reattach_its_volumes():
    world, data_node = a_world()
    world.kill(data_node)
    world.apply(remove_node(world.snapshot, data_node, force=True, now=world.clock.now()).changes)
    world.settle()
    first, restore, last = why(world, "db").remedies
    assert "has no backup" in restore
    assert "`pyswarm node update --label-add pyswarm.volumes-of.n1=true NODE`" in first
    assert last == WITHOUT


def test_every_volume_on_a_lost_node_gets_its_own_advice():
    world = World(nodes=3)
    mounts = tuple(Mount(MountType.VOLUME, source=name, target=f"/{name}") for name in ("cache", "data"))
    world.create(a_service_spec("db", container=ContainerSpec("db:1", mounts=mounts)))
    world.settle()
    (task,) = world.running("db")
    world.kill(task.node_id)
    world.settle()
    assert why(world, "db").remedies == (
        f"Bring node {task.node_id} back: no write is lost then.",
        "Volume cache has no backup or saved copy to continue from.",
        "Volume data has no backup or saved copy to continue from.",
        WITHOUT,
    )


def test_the_volumes_of_every_slot_on_a_lost_node_get_advice():
    world = World(nodes=1)
    mounts = tuple(Mount(MountType.VOLUME, source=f"{name}-{{{{.Task.Slot}}}}", target=f"/{name}") for name in "ab")
    world.create(a_service_spec("db", replicas=2, container=ContainerSpec("db:1", mounts=mounts)))
    world.settle()
    world.kill(world.running("db")[0].node_id)
    world.settle()
    volumes = [remedy.split()[1] for remedy in why(world, "db").remedies if "has no backup" in remedy]
    assert sorted(volumes) == ["a-1", "a-2", "b-1", "b-2"]
