"""The health that a service listing reports: to whom, and that what is kept between listings is never stale."""

import pytest
from lib.managers.access_api import AccessApi
from lib.specs.builders import a_node, a_service, a_service_spec, a_task
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.api.health_cache import HealthCache
from pyswarm.manager.api.listing import ServiceListEncoder
from pyswarm.manager.api.public import public
from pyswarm.manager.core.health.assessor import Assessor
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.store.changes import Change, Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.transition import Event
from pyswarm.proto.model.health import ServiceHealth
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import control_pb2 as pb


class RecordingWorld(World):
    """Has the history of a store."""

    def __init__(self) -> None:
        super().__init__()
        self._events: list[tuple[int, Event]] = []

    @property
    def view(self) -> Snapshot:
        return self.snapshot

    def events_between(self, after_version: int, version: int) -> list[Event]:
        return [event for at, event in self._events if after_version < at <= version]

    def _commit(self, changes: list[Change]) -> None:
        self.snapshot, events = self.snapshot.step(changes, version=self.snapshot.version + 1)
        self._events += [(self.snapshot.version, event) for event in events]


def test_a_kept_health_equals_a_fresh_one_through_crashes_updates_and_lost_nodes() -> None:
    world, reasons = RecordingWorld(), set()
    cache = HealthCache(world)

    def compare(_: World | None = None) -> None:
        snapshot, now = world.snapshot, world.clock.now()
        for service in snapshot.services():
            kept = cache.assessor(snapshot, now=now).health(service, desired=service_counts(snapshot, service).desired)
            assert kept == Assessor(snapshot, now=now).assess(service).health
            reasons.add(kept.reason)

    world.after_round.append(compare)
    world.create(a_service_spec(replicas=3))
    for step in (
        lambda: None,
        lambda: world.fail(world.running("web")[0]),
        lambda: world.kill("n2"),
        lambda: world.update(a_service_spec(replicas=3, image="web:2")),
        lambda: world.scale("web", 0),
    ):
        step()
        compare()
        world.run_for(100)
        compare()
    assert reasons >= {"ready", "restarting", "restarted", "node-lost", "updating", "scaled-to-zero"}


async def test_a_settled_service_is_assessed_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    api, web = AccessApi(), a_service("web")
    await api.writer.write([Create(replace(each, version=0)) for each in (a_node("n1"), web, a_task(node="n1"))])
    cache = HealthCache(api.store)
    first = cache.assessor(api.store.view, now=0).health(web, desired=1)
    await api.writer.write([Create(a_service("other", version=0))])
    monkeypatch.delattr(Assessor, "assess")
    assert cache.assessor(api.store.view, now=600).health(web, desired=1) is first


def listed_world() -> tuple[RecordingWorld, HealthCache, ServiceHealth]:
    """Return a cluster whose one replica serves, and a cache that has its health."""
    world = RecordingWorld()
    cache, web = HealthCache(world), world.create(a_service_spec(replicas=1))
    world.run_for(100)
    return world, cache, cache.assessor(world.snapshot, now=world.clock.now()).health(web, desired=1)


def test_the_loss_of_a_node_keeps_the_health_of_the_services_on_other_nodes() -> None:
    world, cache, first = listed_world()
    idle = next(node for node in world.snapshot.nodes() if not world.snapshot.tasks_of_node(node.id))
    world.set_state(idle.id, NodeState.DOWN)
    assert cache.assessor(world.snapshot, now=world.clock.now()).health(world.service("web"), desired=1) is first


def test_a_scoped_listing_does_not_hide_the_loss_of_a_node_from_the_next_one() -> None:
    world, cache, first = listed_world()
    world.set_state(world.running("web")[0].node_id, NodeState.DOWN)
    now = world.clock.now()

    cache.assessor(view_of(world.snapshot, Rights(UserRole.VIEWER, scope=Scope(("shop",)))), now=now)

    after = cache.assessor(world.snapshot, now=now).health(world.service("web"), desired=1)
    assert (first.serving, after.serving) == (1, 0)


async def test_a_scoped_user_learns_no_name_of_another_stack_and_a_worker_no_health() -> None:
    world = World()
    error = str(ReasonCode.SHARED_VOLUMES.of(**dict.fromkeys(ReasonCode.SHARED_VOLUMES.parameters, "bank_db")))
    task = a_task(service="shop_web", state=TaskState.PENDING, err=error)
    world.apply([Create(replace(each, version=0)) for each in (a_service("shop_web"), task)])

    async def status(rights: Rights | None) -> pb.ServiceStatus:
        encoder = ServiceListEncoder(Store())
        encoded = await encoder.encode(world.snapshot, pb.ListServicesRequest(), public, rights=rights)
        return pb.ListServicesResponse.FromString(encoded).statuses[0]

    scoped = Rights(UserRole.VIEWER, scope=Scope(("shop",)))
    assert (await status(Rights(UserRole.ADMIN))).health.cause == error
    assert (await status(scoped)).health.cause == scoped.mask(error) != error
    assert not (await status(None)).HasField("health")
