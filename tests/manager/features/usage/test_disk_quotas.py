"""What the leader makes of the nodes' measurements of scopes."""

from typing import Any

import pytest
from lib.managers.access_api import AccessApi
from lib.specs.builders import a_service, a_task
from lib.worlds.alert_world import AlertWorld
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.features.alerts.listing import list_alerts
from pyswarm.manager.features.usage.disk_meter import DiskMeter
from pyswarm.manager.features.usage.disk_quotas import plan_disk_quotas
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import Unavailable
from pyswarm.proto.model.objects import STACK_LABEL, Cluster, ContainerStatus
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.model.users import Quota, User, UserRole, UserSpec
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, VolumeCopy
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer


def user(quota: int = 100, measured: int = 0, stack: str = "shop*") -> User:
    spec = UserSpec("alice", UserRole.OPERATOR, (stack,), quota=Quota(disk_bytes=quota))
    return User("u1", spec=spec, measured_disk_bytes=measured)


def changes(*objects: Any, used: int, format: int = 6, disposable: str = "old") -> tuple[Any, ...]:
    answer = NodeStorageAnswer(service_bytes={"shop_web": used}, task_ids_without_anonymous_volumes=[disposable])
    return plan_disk_quotas(Snapshot.of(Cluster("c", format=format), *objects), [answer]).changes


@pytest.mark.parametrize(
    ("quota", "stored", "used", "written"),
    [
        (100, 0, 100, None),
        (100, 0, 101, 101),
        (100, 101, 105, None),
        (100, 101, 200, 200),
        (100, 101, 100, 0),
        (102, 101, 105, 105),
        (0, 101, 101, 0),
        (100, 0, 2**64 - 1, 2**63 - 1),
    ],
)
def test_only_an_excess_and_its_large_changes_are_stored(quota: int, stored: int, used: int, written: int | None):
    assert changes(user(quota, stored), used=used) == (() if written is None else (Update(user(quota, written)),))


def test_all_nodes_retained_copies_and_cluster_volumes_add_up_without_other_stacks():
    snapshot = Snapshot.of(
        Cluster("c"),
        user(),
        a_service("shop_foreign", labels={STACK_LABEL: "blog"}),
        ManagedVolume("v1", name="shop_old", copies=(VolumeCopy(size_bytes=100),)),
        ManagedVolume("v2", name="shop_db", cluster=ClusterVolume({"limit-bytes": "1000000000"})),
    )
    answer = NodeStorageAnswer(
        service_bytes={"shop_a_b": 1, "shop_foreign": 7, "blog_web": 7}, volume_bytes={"shop2_data": 10, "shop": 7}
    )
    assert plan_disk_quotas(snapshot, [answer, answer]).changes == (Update(user(measured=1_000_000_122)),)


@pytest.mark.parametrize(
    "spared_by",
    [
        {},
        {"used": 100},
        {"stack": "blog"},
        {"is_full": False},
        {"version": 2},
        {"slot": 2},
        {"disposable": "new"},
        {"next_version": 1},
        {"next_state": TaskState.STARTING},
    ],
    ids=str,
)
def test_a_full_layer_goes_once_a_later_version_runs_in_a_scope_over_its_quota(spared_by: dict[str, Any]):
    get = spared_by.get
    web = a_service("web", spec_version=2, labels={STACK_LABEL: get("stack", "shop")})
    failed = a_task("old", slot=get("slot", 1), spec_version=get("version", 1), state=TaskState.FAILED)
    status = replace(failed.status, container_status=ContainerStatus(layer_full=get("is_full", True)))
    successor = a_task("new", spec_version=get("next_version", 2), state=get("next_state", TaskState.RUNNING))
    objects = (user(), web, replace(failed, status=status), successor)
    planned = changes(*objects, used=get("used", 101), disposable=get("disposable", "old"))
    assert [change.id for change in planned if isinstance(change, Delete)] == ([] if spared_by else ["old"])


async def test_the_alert_is_for_those_who_have_the_whole_scope_and_ends_with_a_larger_quota():
    world = AlertWorld()
    world.put(user(measured=700))
    assert await world.run(15) == {"QuotaExceeded"}
    for stack, count in (("shop*", 1), ("s*", 1), ("shop", 0), ("blog", 0)):
        assert (
            len(list_alerts(world.view, world.incidents, rights_of(user(stack=stack)), now=world.now).alerts) == count
        )
    world.put(user(700, measured=700))
    assert await world.run(15) == set()


async def test_a_silent_node_counts_with_its_last_answer_until_it_is_down():
    answers = [NodeStorageAnswer(volume_bytes={"shop_data": 700}).SerializeToString()]

    async def query_node(_node_id: str, _query: bytes) -> bytes:
        if not answers:
            raise Unavailable("no answer")
        return answers.pop()

    async def measure() -> int:
        await meter.measure()
        return api.store.view.find(User, "u1").measured_disk_bytes

    api = await AccessApi.start()
    meter, node = DiskMeter(api.store, api.writer, query_node), api.store.view.node("n1")
    await api.writer.write([Create(user())])
    assert [await measure(), await measure()] == [700, 700]
    await api.writer.write([Update(replace(node, status=replace(node.status, state=NodeState.DOWN)))])
    assert await measure() == 0
