"""Which services and nodes a commit marks as dirty, and what that costs."""

from collections.abc import Iterator

from lib.specs.builders import a_cluster, a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.manager.core.leader.dirty import DirtySet
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.watch import Commit
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Hold, JobStatus, Service
from pyswarm.proto.model.spec import Dependency, MoveConfig
from pyswarm.proto.model.states import NodeState, TaskState

HERE, ELSEWHERE = a_service("here"), a_service("elsewhere")
EVERYWHERE = a_service("everywhere", is_global=True)
SPREAD = a_service("spread", move=MoveConfig(rebalances=True))


class WithoutServices(Snapshot):
    """A snapshot that fails the test if its services are scanned."""

    __slots__ = ()

    def services(self) -> Iterator[Service]:
        raise AssertionError("a node's change costs a walk over all services")


def followed(*objects: Object) -> tuple[Snapshot, DirtySet]:
    snapshot, dirty = Snapshot.of(*objects, version=1), DirtySet()
    dirty.mark_all(snapshot)
    dirty.services.clear()
    dirty.nodes.clear()
    return snapshot, dirty


def after(snapshot: Snapshot, dirty: DirtySet, change: Create | Update | Delete) -> Snapshot:
    now, events = snapshot.step([change], version=snapshot.version + 1)
    dirty.mark_commit(Commit(now.version, events, WithoutServices(now.tables, now.version)))
    return now


def test_a_node_change_marks_its_services_and_those_that_depend_on_all_nodes():
    node = a_node("n1")
    snapshot, dirty = followed(node, HERE, ELSEWHERE, EVERYWHERE, SPREAD, a_task("t", service=HERE, node="n1"))
    after(snapshot, dirty, Update(replace(node, status=replace(node.status, state=NodeState.DOWN))))
    assert dirty.services == {"here", "everywhere", "spread"}


def test_the_set_of_services_that_depend_on_all_nodes_follows_service_changes():
    snapshot, dirty = followed(a_node("n1"), SPREAD, EVERYWHERE)
    snapshot = after(snapshot, dirty, Update(replace(SPREAD, spec=replace(SPREAD.spec, move_config=MoveConfig()))))
    snapshot = after(snapshot, dirty, Delete("service", "everywhere"))
    snapshot = after(snapshot, dirty, Create(a_service("agents", is_global=True, version=0)))
    dirty.services.clear()
    after(snapshot, dirty, Create(a_node("n2", version=0)))
    assert dirty.services == {"agents"}


def test_a_waiting_service_is_marked_when_its_dependency_progresses():
    spec = replace(SPREAD.spec, name="web", move_config=MoveConfig(), depends_on=(Dependency("Here"),))
    web = replace(SPREAD, id="web", spec=spec, hold=Hold())
    task = a_task("t", service=HERE, node="n1", state=TaskState.PREPARING)
    snapshot, dirty = followed(a_node("n1"), HERE, ELSEWHERE, web, task, a_task("u", service=ELSEWHERE, node="n1"))
    started = replace(task, status=replace(task.status, state=TaskState.STARTING))
    snapshot = after(snapshot, dirty, Update(started))
    assert dirty.services == {"web"}
    snapshot = after(snapshot, dirty, Update(replace(web, hold=None)))
    dirty.services.clear()
    snapshot = after(snapshot, dirty, Update(replace(HERE, job_status=JobStatus(iteration=1))))
    assert dirty.services == {"here"}


def test_a_waiting_service_is_not_marked_for_a_dependency_that_it_no_longer_has():
    web = replace(ELSEWHERE, spec=replace(ELSEWHERE.spec, depends_on=(Dependency("here"),)), hold=Hold())
    snapshot, dirty = followed(HERE, web)
    snapshot = after(snapshot, dirty, Update(replace(web, spec=ELSEWHERE.spec)))
    dirty.services.clear()
    after(snapshot, dirty, Update(replace(HERE, job_status=JobStatus(iteration=1))))
    assert dirty.services == {"here"}


def test_only_a_change_of_the_history_limit_marks_all_services_with_tasks():
    cluster = a_cluster()
    snapshot, dirty = followed(cluster, HERE, ELSEWHERE, a_task("t", service=HERE))
    snapshot = after(snapshot, dirty, Update(replace(cluster, format=5)))
    assert not dirty.services
    lowered = replace(cluster.spec, task_history_retention_limit=1)
    after(snapshot, dirty, Update(replace(snapshot.cluster, spec=lowered)))
    assert dirty.services == {"here"}
