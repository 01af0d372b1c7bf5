"""Dependents stop first when services are removed or a node is drained, and reach their dependencies until then."""

from itertools import pairwise, permutations

import pytest
from lib.managers.features import apply_stack
from lib.worlds.volume_world import LOCAL, mounting
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.dispatcher.networks.network_table import NetworkTable
from pyswarm.manager.core.dispatcher.networks.views import full_network_update
from pyswarm.manager.core.dispatcher.reports import withdrawal_reports
from pyswarm.manager.core.operations.services import remove_service
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Network, Node, Revision
from pyswarm.proto.model.spec import Dependency, PortConfig
from pyswarm.proto.model.states import Availability, TaskState

STOP_SECONDS = 3.0


class SlowWorld(World):
    """Tasks take `STOP_SECONDS` to exit, and those of the `hung` services never do. Times are by service name."""

    def __init__(self, *, network_labels=None):
        super().__init__()
        self.hung, self.signalled, self.exited = set(), {}, {}
        self.network_id = self.create_network("net", labels=network_labels or {}).id

    def deploy(self, *specs):
        for spec in specs:
            self.create(spec)
        self.settle()

    def remove(self, name):
        self.apply(remove_service(self.snapshot, self.service(name).id).changes)

    def remove_stack(self):
        self.apply(remove_stack(self.snapshot, "shop")[0].changes)
        return self.clock.now()

    def prune(self, *specs):
        plan, _ = apply_stack(self.snapshot, "shop", specs, prune=True, new_id=self.new_id, hooks=())
        self.apply(plan.changes)
        return self.clock.now()

    def pass_seconds(self, seconds):
        for _ in range(round(seconds * 2)):
            self.run_for(0.5)

    def view(self):
        return full_network_update(self.snapshot, self.snapshot.find(Network, self.network_id))

    def _commit(self, changes):
        is_timed = [isinstance(change, Update) and isinstance(change.object, Revision | Node) for change in changes]
        super()._commit(
            [
                Update(replace(change.object, updated_at=self.clock.now())) if timed else change
                for change, timed in zip(changes, is_timed, strict=True)
            ]
        )

    def _agent_step(self, task):
        if task.state is TaskState.RUNNING and not task.is_wanted:
            name, now = self.snapshot.revision_of(task).service_name, self.clock.now()
            if now < self.signalled.setdefault(name, now) + STOP_SECONDS or name in self.hung:
                return False
            self.exited[name] = now
        return super()._agent_step(task)


def member(name, *dependencies, mounts=(), labels=None, **options):
    spec = mounting(*mounts, name=name, labels={STACK_LABEL: "shop", **(labels or {})}, **options)
    template = replace(spec.task_template, networks=(NetworkReference(network_name="net", aliases=(f"{name}-alias",)),))
    return replace(spec, task_template=template, depends_on=tuple(Dependency(other) for other in dependencies))


def chain(**options):
    return member("db", **options), member("worker", "db", **options), member("web", "worker", **options)


def assert_stopped_in_order(world, *names):
    for dependent, dependency in pairwise(names):
        assert 0 <= world.signalled[dependency] - world.exited[dependent] < 2


def test_a_removed_stack_stops_in_order_and_leaves_nothing():
    world = SlowWorld(network_labels={STACK_LABEL: "shop"})
    world.deploy(*chain(), member("other"))
    removed_at = world.remove_stack()
    assert not list(world.snapshot.services())

    world.pass_seconds(15)
    assert_stopped_in_order(world, "web", "worker", "db")
    assert world.signalled["web"] == world.signalled["other"] == removed_at
    assert not any(world.snapshot.count(kind) for kind in ("task", "revision", "network"))


@pytest.mark.parametrize("names", list(permutations(["db", "worker", "web"])), ids="-".join)
def test_services_that_are_removed_one_by_one_stop_in_order(names):
    world = SlowWorld()
    world.deploy(*chain())
    for name in names:
        world.remove(name)
        world.pass_seconds(0.5)
    world.pass_seconds(15)
    assert_stopped_in_order(world, "web", "worker", "db")


def test_pruned_services_stop_in_order():
    world = SlowWorld()
    world.deploy(*chain(), member("other"))
    world.prune(member("other"))
    world.pass_seconds(15)
    assert_stopped_in_order(world, "web", "worker", "db")


def test_a_pruned_service_stops_at_once_if_a_deployed_one_writes_its_volume():
    world = SlowWorld()
    world.deploy(member("db", mounts=(LOCAL,)), member("worker", "db"))
    pruned_at = world.prune(member("renamed", mounts=(replace(LOCAL, target="/elsewhere"),)))
    world.pass_seconds(1)
    assert world.signalled == {"db": pruned_at, "worker": pruned_at}


def test_the_order_holds_across_a_service_without_tasks():
    world = SlowWorld()
    world.deploy(*chain())
    world.scale("worker", 0)
    world.pass_seconds(5)
    world.remove_stack()
    world.pass_seconds(10)
    assert_stopped_in_order(world, "web", "db")


@pytest.mark.parametrize("labels", [{}, {PROJECT_LABEL: "shop"}], ids=["virtual IP", "replica's address"])
def test_the_network_is_unchanged_for_a_dependent_that_is_stopping(labels):
    world = SlowWorld(network_labels={STACK_LABEL: "shop"})
    world.deploy(member("db", mounts=(LOCAL,), labels=labels), member("worker", "db"))
    db_id, before = world.service("db").id, world.view()
    (entry,) = (service for service in before.services if service.id == db_id)
    assert bool(entry.replica_address) == bool(labels)

    world.remove_stack()
    world.pass_seconds(2)
    after = world.view()
    assert after.services == (entry,)
    assert [e for e in after.endpoints if e.service_id == db_id] == [
        e for e in before.endpoints if e.service_id == db_id
    ]
    assert len(after.endpoints) == 2

    new_leader = NetworkTable()
    list(new_leader.fill(world.snapshot))
    (topic,) = new_leader.topics.subscribed_by(world.snapshot.tasks_of_service(db_id)[0].node_id)
    assert topic.get((db_id,)) == entry


def test_a_new_service_takes_the_name_and_address_of_a_waiting_one_in_the_same_commit():
    world = SlowWorld()
    world.deploy(member("db"), member("worker", "db"))
    old_id, table = world.service("db").id, NetworkTable()
    list(table.fill(world.snapshot))
    (topic,) = table.topics.subscribed_by(world.running("db")[0].node_id)

    def commit(changes, commit=world._commit):
        events = world.snapshot.step(changes, version=world.snapshot.version + 1)[1]
        commit(changes)
        table.follow(events, world.snapshot)

    world._commit = commit
    world.remove_stack()
    world.pass_seconds(1)
    address = topic.get((old_id,)).virtual_address
    new_id = world.create(member("db")).id
    assert (topic.get((old_id,)), topic.get((new_id,)).virtual_address) == (None, address)
    world.pass_seconds(0.5)
    assert "db" in world.signalled


def test_a_waiting_service_stops_when_another_publishes_its_port():
    world, ports = SlowWorld(), (PortConfig(target_port=80, published_port=8080),)
    world.deploy(member("db", ports=ports), member("worker", "db"))
    world.remove_stack()
    world.create(member("next", ports=ports))
    world.pass_seconds(0.5)
    assert "db" in world.signalled


def lose_node(world):
    world.kill("n2")


def hang(world):
    world.hung.add("worker")


@pytest.mark.parametrize(("fault", "seconds"), [(lose_node, 0), (hang, 27)])
def test_a_dependent_that_does_not_stop_delays_a_removal_only_for_a_time(fault, seconds):
    world = SlowWorld()
    world.deploy(member("db", on="n1"), member("worker", "db", on="n2"))
    fault(world)
    removed_at = world.remove_stack()
    world.pass_seconds(30)
    assert world.signalled["db"] - removed_at == pytest.approx(seconds, abs=0.5)


@pytest.mark.parametrize(("stack", "seconds"), [("shop", 2), ("other", 0)])
def test_a_dependent_that_stays_delays_a_removal_only_briefly_and_in_its_own_stack(stack, seconds):
    world = SlowWorld()
    world.deploy(member("db"), member("worker", "db", labels={STACK_LABEL: stack}))
    removed_at = world.clock.now()
    world.remove("db")
    world.pass_seconds(5)
    assert world.signalled["db"] - removed_at == pytest.approx(seconds, abs=0.5)


def make_cycle(world):
    world.update(replace(world.service("db").spec, depends_on=(Dependency("worker"),)))


def test_services_stop_together_where_there_can_be_no_order():
    world = SlowWorld()
    world.deploy(member("db"), member("worker", "db"))
    make_cycle(world)
    removed_at = world.remove_stack()
    world.pass_seconds(1)
    assert world.signalled == {"db": removed_at, "worker": removed_at}


def on_first_node(*specs):
    world = SlowWorld()
    for node_id in ("n2", "n3"):
        world.drain(node_id, Availability.PAUSE)
    world.deploy(*specs)
    for node_id in ("n2", "n3"):
        world.drain(node_id, Availability.ACTIVE)
    return world


@pytest.mark.parametrize("timeout_seconds", [0, 300])
@pytest.mark.parametrize("on", ["n1", ""], ids=["bound", "movable"])
def test_a_drain_stops_dependents_first(on, timeout_seconds):
    world = on_first_node(*chain(on=on))
    world.drain("n1", timeout_seconds=timeout_seconds)
    world.pass_seconds(20)
    assert_stopped_in_order(world, "web", "worker", "db")


def test_a_drain_that_a_reboot_has_ended_by_backdating_it_keeps_the_order():
    world = on_first_node(*chain(on="n1"))
    world.drain("n1")
    node = world.snapshot.node("n1")
    world.apply([Update(replace(node, availability_since=node.availability_since - 600))])
    world.pass_seconds(20)
    assert_stopped_in_order(world, "web", "worker", "db")


def test_a_movable_dependency_does_not_wait_for_a_dependent_that_leaves_last():
    world = on_first_node(member("db"), member("worker", "db", on="n1"))
    world.drain("n1", timeout_seconds=300)
    world.pass_seconds(45)
    assert world.exited["db"] < world.signalled["worker"]


def test_a_hung_dependent_delays_a_drain_only_for_a_time():
    world = on_first_node(member("db", on="n1"), member("worker", "db", on="n1"))
    hang(world)
    world.drain("n1", timeout_seconds=10)
    drained_at = world.clock.now()
    world.pass_seconds(40)
    assert world.signalled["db"] - drained_at == pytest.approx(10 + 25, abs=1.5)


def test_a_node_is_sent_the_dependencies_of_its_tasks_also_through_other_nodes():
    world = SlowWorld()
    world.deploy(member("db", on="n1"), member("worker", "db", on="n2"), member("web", "worker", on="n1"))
    db, worker, web = (world.service(name).id for name in ("db", "worker", "web"))
    needs = assignments_of(world.snapshot, "n1").needs.values()
    assert {need.id: need.content for need in needs if need.kind == "depends_on"} == {web: (worker,), worker: (db,)}


@pytest.mark.parametrize(("is_global", "withdrawn"), [(False, {"worker"}), (True, {"worker", "db"})])
def test_a_shutdown_leaves_a_dependency_in_load_balancing_unless_another_node_serves_it(is_global, withdrawn):
    world = SlowWorld()
    world.deploy(member("db", is_global=True) if is_global else member("db", on="n1"), member("worker", "db", on="n1"))
    tasks = (world.snapshot.task(report.task_id) for report in withdrawal_reports(world.snapshot, "n1"))
    assert {world.snapshot.service(task.service_id).spec.name for task in tasks} == withdrawn
