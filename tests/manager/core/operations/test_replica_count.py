"""The stored count of an autoscaled service, through updates, rollbacks, stacks, backups and users' writes."""

from typing import Any

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.api.access.view import EventFilter
from pyswarm.manager.api.explain.events import user_events
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.orchestrator.moves.drain import starts_first
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.objects import Scale, Service
from pyswarm.proto.model.spec import Autoscale, ContainerSpec, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, UpdateState
from pyswarm.proto.model.users import User
from pyswarm.proto.v1 import control_pb2 as pb

AUTO = Autoscale(2, 20, nano_cpus=500_000_000)


def web(autoscale: Autoscale | None = AUTO, name: str = "shop_web", **of_spec: Any) -> ServiceSpec:
    return replace(in_stack(name, **of_spec), autoscale=autoscale)


def rescaled(snapshot: Snapshot, service: Service, replicas: int) -> Update:
    """Return the write of the autoscaler."""
    scale = snapshot.find(Scale, service.id)
    assert scale is not None
    return Update(replace(scale, replicas=replicas, previous_replicas=scale.replicas, reason="CPU was high"))


async def autoscale_to(api: AccessApi, replicas: int, name: str = "shop_web") -> None:
    await api.writer.write((rescaled(api.store.view, api.service(name), replicas),))


def count(api: AccessApi) -> int:
    return service_counts(api.store.view, api.service("shop_web")).desired


@pytest.fixture
async def api() -> AccessApi:
    return await AccessApi.start()


@pytest.mark.parametrize(("replicas", "initial"), [(0, 2), (5, 5), (99, 20)])
async def test_replicas_is_the_initial_count_within_the_bounds(api: AccessApi, replicas: int, initial: int) -> None:
    await api.create(web(replicas=replicas))
    assert count(api) == initial


async def test_scaling_leaves_the_service_alone_and_updates_and_rollbacks_keep_the_count(api: AccessApi) -> None:
    await api.create(web(image="web:1"))
    await api.update(web(image="web:2"))
    before = api.service("shop_web")
    await autoscale_to(api, 9)
    assert api.service("shop_web") == before
    await api.roll_back("shop_web")
    assert (api.service("shop_web").spec.task_template.container_spec.image, count(api)) == ("web:1", 9)
    await api.update(web(image="web:3"))
    assert count(api) == 9


async def test_new_bounds_apply_at_once_and_are_not_undone_by_wider_ones(api: AccessApi) -> None:
    await api.create(web())
    await autoscale_to(api, 9)
    await api.update(web(replace(AUTO, max_replicas=4)))
    await api.update(web())
    assert count(api) == 4
    await api.update(web(replace(AUTO, min_replicas=7)))
    assert [(scale.replicas, scale.reason) for scale in api.store.view.all(Scale)] == [(7, "the minimum is now 7")]


async def test_turning_it_on_and_rolling_that_back_keep_the_count(api: AccessApi) -> None:
    await api.create(web(None, replicas=8))
    await api.update(web(replicas=1))
    assert count(api) == 8
    await autoscale_to(api, 12)
    await api.roll_back("shop_web")
    assert (api.service("shop_web").spec.autoscale, count(api), api.store.view.count("scale")) == (None, 12, 0)
    await api.roll_back("shop_web")
    assert (api.service("shop_web").spec.autoscale, count(api), api.store.view.count("scale")) == (AUTO, 12, 1)


async def test_the_managers_refuse_to_set_the_count(api: AccessApi) -> None:
    await api.create(web())
    with pytest.raises(FailedPrecondition, match="is autoscaled"):
        await api.update(web(replicas=7))


async def test_deploys_and_stack_rollbacks_keep_the_count(api: AccessApi) -> None:
    await api.deploy("shop", web(None, replicas=3))
    await api.deploy("shop", web(replicas=3))
    await autoscale_to(api, 9)
    version = api.store.view.version
    assert [change.action for change in (await api.deploy("shop", web(replicas=3))).changes] == ["unchanged"]
    assert api.store.view.version == version
    await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)
    assert (api.service("shop_web").spec.autoscale, count(api)) == (None, 9)
    await api.deploy("shop", web(replicas=4))
    await api.deploy("shop", web(replicas=5, image="web:2"))
    assert count(api) == 9


async def test_a_stack_file_without_autoscale_sets_the_count_and_warns(api: AccessApi) -> None:
    await api.deploy("shop", web())
    await autoscale_to(api, 9)
    (warning,) = (await api.deploy("shop", web(None))).warnings
    assert "goes from 9 replicas to 1" in warning
    assert (count(api), api.store.view.count("scale")) == (1, 0)


@pytest.mark.parametrize("how", ["service", "stack", "prune"])
async def test_a_scoped_operator_creates_and_removes_the_count_with_its_service(api: AccessApi, how: str) -> None:
    api.act_as(SHOP_OPERATOR)
    await api.deploy("shop", web())
    await api.update(web(replace(AUTO, min_replicas=5)))
    await api.update(web())
    listed = pb.ListServicesResponse.FromString(await api.control.ListServices(pb.ListServicesRequest(), None))
    assert [status.desired for status in listed.statuses] == [5]
    if how == "service":
        await api.remove("shop_web")
    elif how == "stack":
        await api.control.RemoveStack(pb.RemoveStackRequest(name="shop"), None)
    else:
        await api.deploy("shop", web(None, "shop_other"), prune=True)
    assert api.store.view.count("scale") == 0


async def test_an_operator_may_autoscale_an_elevated_service_but_not_write_a_count_alone(api: AccessApi) -> None:
    elevated = ContainerSpec(confinement=Confinement(privileged=True))
    await api.create(web(None, container=elevated))
    api.act_as(OPERATOR)
    await api.update(web(container=elevated))
    with pytest.raises(PermissionDenied, match="this change to a scale needs an admin"):
        await autoscale_to(api, 9)


async def test_a_change_is_an_event_of_its_service_that_other_stacks_do_not_see(api: AccessApi) -> None:
    scope = rights_of(User("u", spec=SHOP_OPERATOR)).scope
    assert scope is not None
    shown = []
    for name in ("shop_web", "payroll_web"):
        await api.create(web(name=name))
        await autoscale_to(api, 9, name)
        commit = api.store.history()[-1]
        shown += user_events(EventFilter(scope).visible(commit.events, commit.snapshot), commit.snapshot)
    assert [(event.type, event.action, event.attributes) for event in shown] == [
        ("service", "update", {"name": "shop_web", "replicas.old": "2", "replicas.new": "9", "why": "CPU was high"})
    ]


async def test_a_backup_has_the_count(api: AccessApi) -> None:
    await api.create(web())
    await autoscale_to(api, 9)
    restored = Store()
    restored.restore(*api.store.backup())
    assert service_counts(restored.view, api.service("shop_web")).desired == 9


@pytest.mark.parametrize("before", [AUTO, None])
def test_an_automatic_rollback_keeps_the_count(before: Autoscale | None) -> None:
    world, update = World(), UpdateConfig(failure_action=FailureAction.ROLLBACK)
    world.create(web(before, image="web:1", replicas=2, update=update))
    world.settle()
    world.broken.add("web:2")
    world.update(web(image="web:2", replicas=2, update=update))
    world.apply([rescaled(world.snapshot, world.service("shop_web"), 5)])
    world.settle()
    assert world.service("shop_web").update_status.state is UpdateState.ROLLBACK_COMPLETED
    assert (len(world.running("shop_web")), world.snapshot.count("scale")) == (5, int(before is not None))


def test_tasks_follow_the_count_and_name_its_cause() -> None:
    world = World()
    service = world.create(web())
    for replicas in (6, 3):
        world.apply([rescaled(world.snapshot, service, replicas)])
        world.settle()
        assert len(world.running("shop_web")) == replicas
    assert "needs 6 replicas (autoscaled 2 → 6: CPU was high; Raft index" in world.running("shop_web")[-1].why


def test_a_service_that_may_have_several_replicas_is_moved_start_first() -> None:
    single = Service("s", spec=a_service_spec(replicas=1))
    assert not starts_first(Snapshot.of(), single)
    assert starts_first(
        Snapshot.of(), replace(single, spec=replace(single.spec, autoscale=replace(AUTO, min_replicas=1)))
    )
