"""A persistent replica's next task returns to its containers' files, and a change discards them."""

import pytest
from lib.worlds.volume_world import START_FIRST, VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.manager.core.operations.renewals import restarted, spec_of_update
from pyswarm.manager.core.operations.services import stop_or_start_service
from pyswarm.manager.core.tasks.cluster_restarts import WAIT_SECONDS
from pyswarm.proto.codec.messages import from_message, to_message
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import NodeState, Persistence, TaskState
from pyswarm.proto.v1 import types_pb2


class FileWorld(VolumeWorld):
    """Each task has the files of a first task, which it gets only from a stopped task that its node still has."""

    def __init__(self):
        super().__init__()
        self.files = {}
        self.limit_history(0)

    def _agent_step(self, task):
        has_acted = super()._agent_step(task)
        if self.snapshot.task(task.id).state is TaskState.RUNNING and task.id not in self.files:
            source = self.snapshot.task(earlier_of(task).files_task_id)
            is_available = source is not None and source.node_id == task.node_id and source.state.is_terminal
            self.files[task.id] = self.files.pop(source.id) if is_available else task.id
        return has_acted

    def running_files(self):
        return {task.slot: self.files[task.id] for task in self.running("db")}


def project(**options):
    return replace(mounting(replicas=2, **options), labels={STACK_LABEL: "shop", PROJECT_LABEL: "shop"})


def deployed(spec):
    """Return a world in which the least loaded node is never one with a replica's files."""
    world = FileWorld()
    world.run(spec)
    for node_id in world.nodes_of("db"):
        world.run(mounting(name=f"load-{node_id}", on=node_id, replicas=3))
    return world


def set_stopped(world, is_stopped):
    world.apply(stop_or_start_service(world.snapshot, world.service("db").id, is_stopped=is_stopped).changes)


def change_template(world, **changes):
    spec = world.service("db").spec
    world.update(replace(spec, task_template=replace(spec.task_template, **changes)))


def crash(world):
    for task in world.running("db"):
        world.fail(task)


def stop_and_start(world):
    set_stopped(world, True)
    world.settle()
    set_stopped(world, False)


def stop_during_restart_delay(world):
    crash(world)
    world.run_for(1)
    assert {task.state for task in world.tasks("db") if task.is_live} == {TaskState.READY}
    stop_and_start(world)


def restart(world):
    world.update(restarted(world.service("db").spec))


def cut_power(world):
    for node_id in ("n1", "n2", "n3"):
        world.kill(node_id)
    for node_id in ("n1", "n2", "n3"):
        world.boot(node_id)


def recreate(world):
    change_template(world, force_update=world.service("db").spec.task_template.force_update + 1)


def change_variable(world):
    change_template(world, container_spec=replace(world.service("db").spec.task_template.container_spec, env=("A=1",)))


def drain(world):
    for node_id in world.nodes_of("db"):
        world.drain(node_id)


@pytest.mark.parametrize("event", [crash, stop_and_start, stop_during_restart_delay, restart, cut_power])
@pytest.mark.parametrize("options", [{}, {"update": START_FIRST}], ids=["stop-first", "start-first"])
def test_the_next_task_has_the_files(event, options):
    world = deployed(project(**options))
    files = world.running_files()
    for _ in range(2):
        before = {task.id for task in world.running("db")}
        event(world)
        world.run_for(120)
        assert before.isdisjoint(task.id for task in world.running("db"))
        assert world.running_files() == files
    assert len(world.tasks("db")) == 2, "a task is history once its successor has the files"


@pytest.mark.parametrize("event", [recreate, change_variable, drain])
def test_a_change_or_a_move_discards_the_files(event):
    world = deployed(project())
    files = set(world.running_files().values())
    event(world)
    world.run_for(120)
    assert len(world.running("db")) == 2
    assert files.isdisjoint(world.running_files().values())


def test_a_replica_does_not_wait_for_the_node_with_its_files():
    world = deployed(project())
    world.kill(world.nodes_of("db")[0])
    world.run_for(120)
    assert len([task for task in world.running("db") if task.is_wanted]) == 2


@pytest.mark.parametrize("persistence", [Persistence.UNSET, Persistence.PERSISTENT])
def test_a_stacks_service_keeps_files_only_if_it_asks(persistence):
    world = deployed(replace(mounting(replicas=2), persistence=persistence))
    files = world.running_files()
    crash(world)
    world.run_for(120)
    assert (world.running_files() == files) is (persistence is Persistence.PERSISTENT)


def restart_as_older_client(world):
    service = world.service("db")
    template = replace(service.spec.task_template, restarts=0)
    template = replace(template, force_update=template.force_update + 1_000_000)
    world.update(spec_of_update(service, replace(service.spec, task_template=template), is_restart=False))


def test_an_older_clients_restart_keeps_the_files():
    world = deployed(project())
    files, before = world.running_files(), {task.id for task in world.running("db")}
    restart_as_older_client(world)
    world.run_for(120)
    assert before.isdisjoint(task.id for task in world.running("db"))
    assert world.running_files() == files
    assert world.service("db").spec.task_template.force_update == 0


def test_an_update_after_a_restart_is_no_further_restart():
    world = deployed(project())
    restart(world)
    service = world.service("db")
    as_read = from_message(to_message(service.spec, types_pb2.ServiceSpec), ServiceSpec)
    world.update(spec_of_update(service, as_read, is_restart=False))
    assert world.service("db").spec_version == service.spec_version


def restarted_cluster(spec, state):
    """Return a world in which only n3 is back after a shutdown. The other nodes are in `state`."""
    world = FileWorld()
    world.run(spec)
    world.run_for(2 * WAIT_SECONDS)
    files = world.running_files()
    for node_id in ("n1", "n2", "n3"):
        world.dead.add(node_id)
        for task in world.snapshot.tasks_of_node(node_id):
            world.fail(task)
        world.set_state(node_id, state)

    world.clock.advance(3600 if state is NodeState.DISCONNECTED else 1)
    world.elect()
    world.boot("n3")
    world.run_for(WAIT_SECONDS / 2)
    return world, files


@pytest.mark.parametrize("state", [NodeState.DISCONNECTED, NodeState.UNKNOWN])
def test_after_a_restart_of_the_cluster_replicas_wait_for_their_own_nodes(state):
    world, files = restarted_cluster(project(), state)
    assert not world.running("db")
    world.boot("n1")
    world.boot("n2")
    world.run_for(1)
    assert world.running_files() == files


def test_after_a_restart_of_the_cluster_a_node_that_stays_away_is_not_awaited_for_long():
    world, _ = restarted_cluster(project(), NodeState.DISCONNECTED)
    world.run_for(WAIT_SECONDS / 2 + 1)
    world.run_for(1)
    assert world.nodes_of("db") == ["n3", "n3"]


def test_after_a_restart_of_the_cluster_replicas_without_files_do_not_wait():
    world, _ = restarted_cluster(mounting(replicas=2), NodeState.DISCONNECTED)
    assert world.nodes_of("db") == ["n3", "n3"]


@pytest.mark.parametrize("age_seconds", [0, 2 * WAIT_SECONDS])
def test_a_replica_does_not_wait_for_a_node_that_alone_was_shut_down(age_seconds):
    world = FileWorld()
    world.run(project())
    world.run_for(age_seconds)
    world.dead.add("n1")
    world.set_state("n1", NodeState.DISCONNECTED)
    world.run_for(5)
    assert len(world.running("db")) == 2
