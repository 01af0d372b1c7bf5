"""The prediction of a node's loss: outcomes, causes, and the cases in which it must promise nothing."""

from typing import Any

import pytest
from lib.specs.builders import GIB, a_node, a_service_spec, with_overlay
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.storage.failover import ALWAYS, FAILOVER_LABEL
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.core.operations.renewals import recreated
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL
from pyswarm.manager.features.routes.outages import with_proxy_loss
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.node_loss import NodeLoss, Outcome
from pyswarm.proto.model.routes import PROXY_NAME
from pyswarm.proto.model.spec import (
    CronSchedule,
    Dependency,
    NodeSpec,
    PortConfig,
    ReplicatedJob,
    RestartPolicy,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import Availability, NodeState, PublishMode, RestartCondition, Role, UpdateOrder

ONLY_N1 = ("node.hostname==n1",)


def on_n1(*specs: ServiceSpec, spares_gib: tuple[int, ...] = (8,)) -> World:
    """Return a world whose tasks all run on n1, with empty nodes of these sizes."""
    world = World(nodes=1)
    for spec in specs:
        world.create(spec)
    world.run_for(0.5)
    for number, size in enumerate(spares_gib, 2):
        world.join(a_node(f"n{number}", memory_bytes=size * GIB, version=0))
    return world


def without_n1(world: World, **options: Any) -> NodeLoss:
    return predict_loss(world.snapshot, ["n1"], now=world.clock.now(), **options)


def outcomes(world: World, **options: Any) -> dict[str, str]:
    return {impact.name: impact.outcome for impact in without_n1(world, **options).services}


def sized(name: str, gib: int, **more: Any) -> ServiceSpec:
    return a_service_spec(name, reserve_memory_bytes=gib * GIB, **more)


def test_services_are_listed_worst_first_and_then_do_what_was_predicted():
    world = on_n1(sized("web", 1), sized("z", 1, constraints=ONLY_N1), a_service_spec("agent", is_global=True))
    world.create(a_service_spec("other", constraints=("node.hostname==n2",)))
    world.settle()
    loss = without_n1(world)
    pinned, web, agent = loss.services
    assert (pinned.outcome, web.outcome, agent.outcome) == (Outcome.STAYS_DOWN, Outcome.RESTARTS, Outcome.KEEPS_SERVING)
    assert (web.destinations, loss.unaffected_services, agent.cause) == (("n2",), 1, "")
    assert "constraints" in pinned.cause
    assert ["--constraint-rm" in remedy for remedy in pinned.remedies] == [True]
    world.kill("n1")
    world.settle()
    for impact in loss.services:
        assert sum(task.is_wanted for task in world.running(impact.name)) == impact.surviving + impact.restarted


def test_no_restart_is_promised_on_the_host_network_where_a_port_may_be_taken():
    world = World(nodes=0)
    world.join(with_overlay(a_node("n1", version=0), 1))
    world.create(a_service_spec("dns", networks=(HOST,)))
    world.create(a_service_spec("web"))
    world.settle()
    world.join(with_overlay(a_node("n2", version=0), 2))

    dns, web = without_n1(world).services
    assert (dns.outcome, web.outcome) == (Outcome.UNCERTAIN, Outcome.RESTARTS)
    assert dns.cause == "it uses the host's network, and its ports may be taken on node n2"


def test_a_service_that_loses_replicas_for_good_says_why():
    world = World(nodes=2)
    world.create(sized("web", 5, replicas=2))
    world.settle()
    (web,) = without_n1(world).services
    assert (web.outcome, web.running, web.surviving, web.restarted) == (Outcome.KEEPS_SERVING, 2, 1, 0)
    assert "insufficient resources" in web.cause
    assert web.wants_redundancy
    assert not without_n1(world, only_harm=True).services
    assert without_n1(world, only_harm=True, voters={"n1": True}).services
    world.set_state("n2", NodeState.UNKNOWN)
    assert outcomes(world, only_harm=True) == {"web": Outcome.UNCERTAIN}


@pytest.mark.parametrize(
    ("voters", "remedy"),
    [
        ({"n1": True}, "3 managers"),
        ({"n1": True, "n2": True}, "3 managers"),
        ({"n1": True, "n2": True, "n3": False}, "unreachable"),
        ({"n1": True, "n2": True, "n3": True}, ""),
        ({"n1": False, "n2": True, "n3": True}, ""),
    ],
)
def test_nothing_restarts_without_a_quorum(voters: dict[str, bool], remedy: str):
    loss = without_n1(on_n1(a_service_spec()), voters=voters)
    assert loss.quorum.holds == (not remedy)
    assert remedy in "".join(loss.quorum.remedies)
    assert loss.services[0].outcome == (Outcome.STAYS_DOWN if remedy else Outcome.RESTARTS)


@pytest.mark.parametrize(
    ("spares_gib", "large", "small"),
    [
        ((6,), Outcome.RESTARTS, Outcome.RESTARTS),
        ((4, 4), Outcome.RESTARTS, Outcome.RESTARTS),
        ((5,), Outcome.UNCERTAIN, Outcome.UNCERTAIN),
        ((4, 2), Outcome.UNCERTAIN, Outcome.RESTARTS),
        ((3,), Outcome.STAYS_DOWN, Outcome.RESTARTS),
    ],
)
def test_a_restart_is_promised_only_if_every_order_leaves_room(spares_gib: tuple[int, ...], large: str, small: str):
    assert outcomes(on_n1(sized("a", 4), sized("b", 2), spares_gib=spares_gib)) == {"a": large, "b": small}


@pytest.mark.parametrize(("nodes", "outcome"), [(3, Outcome.UNCERTAIN), (4, Outcome.RESTARTS)])
@pytest.mark.parametrize("by_port", [False, True])
def test_services_that_exclude_each_other_need_a_node_each(nodes: int, outcome: str, by_port: bool):
    world = World(nodes=nodes)
    ports = (PortConfig(target_port=80, published_port=80, publish_mode=PublishMode.HOST),) if by_port else ()
    world.create(a_service_spec("a", ports=ports))
    world.create(a_service_spec("b", ports=ports, affinities=() if by_port else ("service!=a",)))
    world.settle()
    loss = predict_loss(world.snapshot, [world.running(name)[0].node_id for name in "ab"], now=world.clock.now())
    assert [impact.outcome for impact in loss.services] == [outcome, outcome]


@pytest.mark.parametrize(("spares_gib", "outcome"), [((8, 8), Outcome.RESTARTS), ((8, 2), Outcome.UNCERTAIN)])
def test_a_service_must_fit_wherever_the_one_that_it_follows_may_go(spares_gib: tuple[int, ...], outcome: str):
    world = on_n1(sized("db", 2), sized("web", 2, affinities=("service==db",)), spares_gib=spares_gib)
    assert outcomes(world) == {"db": Outcome.RESTARTS, "web": outcome}


def test_a_job_is_not_expected_to_make_room():
    job = sized("job", 4, job=ReplicatedJob(max_concurrent=1, total_completions=1))
    job = replace(job, labels={FAILOVER_LABEL: ALWAYS})
    assert outcomes(on_n1(job)) == {"job": Outcome.RESTARTS}
    assert outcomes(on_n1(job, sized("web", 4), spares_gib=(4,)))["web"] == Outcome.UNCERTAIN


def test_a_scheduled_run_waits_for_its_node():
    job = a_service_spec("report", job=ReplicatedJob(), schedule=CronSchedule("0 3 * * *"))
    world = on_n1(job, spares_gib=())
    world.update(recreated(job))
    world.run_for(0.5)
    world.join(a_node("n2", version=0))
    (impact,) = without_n1(world).services
    assert impact.outcome == Outcome.STAYS_DOWN
    assert "--failover always" in impact.remedies[0]


def test_the_restart_condition_none_keeps_a_service_down_and_its_dependents_are_named():
    db = a_service_spec("db", restart=RestartPolicy(condition=RestartCondition.NONE))
    loss = without_n1(on_n1(db, a_service_spec("web", depends_on=(Dependency("db"),))))
    assert loss.services[0].cause == "its restart condition is none"
    assert loss.warnings == ("service web depends on db, which would stay down",)


@pytest.mark.parametrize("constraints", [(), ONLY_N1])
def test_routes_stop_with_the_last_proxy(constraints: tuple[str, ...]):
    world = on_n1(a_service_spec(replicas=2, constraints=constraints))
    web = world.service("web")
    world.apply([Update(replace(web, spec=replace(web.spec, name=PROXY_NAME, labels={PROXY_LABEL: "service"})))])
    loss = without_n1(world, explainers=[with_proxy_loss])
    (proxy,) = loss.services
    assert ("all routes would stop" in "".join(loss.warnings)) == bool(constraints)
    assert ("proxy update" in "".join(proxy.remedies)) == bool(constraints)
    assert not proxy.wants_redundancy


def test_a_change_of_placement_that_kept_the_task_is_no_new_version():
    world = on_n1(a_service_spec())
    world.update(a_service_spec(constraints=("node.role==worker",)))
    world.settle()
    assert outcomes(world) == {"web": Outcome.RESTARTS}


def test_a_version_that_has_not_run_yet_is_not_promised():
    world = on_n1(a_service_spec())
    world.update(a_service_spec(image="registry.lab:5000/web:2"))
    assert outcomes(world) == {"web": Outcome.UNCERTAIN}


def test_a_drain_moves_tasks_and_a_demotion_shrinks_the_quorum():
    world = on_n1(a_service_spec("web"), a_service_spec("pinned", constraints=ONLY_N1))
    options: dict[str, Any] = {"now": world.clock.now(), "voters": {"n1": True, "n2": True}}
    worker = NodeSpec(role=Role.WORKER, availability=Availability.ACTIVE)
    demoted = predict_loss(world.snapshot, (), specs={"n1": worker}, **options)
    assert (demoted.quorum.voters, demoted.quorum.holds, demoted.services) == (1, True, ())
    drained = predict_loss(
        world.snapshot, (), specs={"n1": replace(worker, availability=Availability.DRAIN)}, **options
    )
    assert [impact.outcome for impact in drained.services] == [Outcome.STAYS_DOWN, Outcome.RESTARTS]


def test_a_manager_whose_demotion_is_pending_does_not_count_for_the_next_demotion():
    world, worker = World(nodes=0), NodeSpec(role=Role.WORKER, availability=Availability.ACTIVE)
    world.join(a_node("m1", role=Role.MANAGER, version=0))
    world.create(a_service_spec(constraints=("node.role==manager",)))
    world.settle()
    world.join(replace(a_node("m2", role=Role.MANAGER, version=0), spec=worker))
    voters = dict.fromkeys(("m1", "m2", "m3"), True)
    loss = predict_loss(world.snapshot, (), specs={"m1": worker}, voters=voters, now=world.clock.now())
    assert (loss.node_ids, loss.quorum.voters, loss.services[0].outcome) == (("m1",), 1, Outcome.STAYS_DOWN)


def test_a_service_between_tasks_is_listed_only_if_the_loss_keeps_it_down():
    world = on_n1(sized("never", 99))
    world.create(a_service_spec("pinned", constraints=ONLY_N1))
    world.create(a_service_spec("free"))
    assert outcomes(world) == {"pinned": Outcome.STAYS_DOWN}
    assert outcomes(world, voters={"n1": True}) == dict.fromkeys(("pinned", "free"), Outcome.STAYS_DOWN)


def test_a_task_that_is_about_to_move_to_the_lost_node_is_no_survivor():
    world = on_n1(a_service_spec())
    world.drain("n1")
    (web,) = predict_loss(world.snapshot, ["n2"], now=world.clock.now()).services
    assert web.outcome == Outcome.STAYS_DOWN


def test_room_that_another_service_has_yet_to_free_is_not_promised():
    world = on_n1(sized("db", 6))
    world.create(sized("web", 6))
    world.settle()
    world.update(sized("web", 0))
    assert outcomes(world)["db"] == Outcome.UNCERTAIN


def test_a_task_whose_successor_is_on_the_lost_node_may_be_stopped_before_the_loss_is_detected():
    options = {
        "restart": RestartPolicy(condition=RestartCondition.NONE),
        "update": UpdateConfig(order=UpdateOrder.START_FIRST),
    }
    world = on_n1(a_service_spec(**options))
    world.update(a_service_spec(image="registry.lab:5000/web:2", **options))
    for _ in range(20):
        if len(world.running("web")) < 2:
            world.round()
    (web,) = predict_loss(world.snapshot, ["n2"], now=world.clock.now()).services
    assert (web.running, web.outcome) == (2, Outcome.UNCERTAIN)
    assert "before the loss is detected" in web.cause


def test_the_last_manager_needs_a_successor_before_its_demotion():
    world, specs = on_n1(), {"n1": NodeSpec(role=Role.WORKER)}
    quorum = predict_loss(world.snapshot, (), specs=specs, voters={"n1": True}, now=world.clock.now()).quorum
    assert quorum.remedies == ("The last manager cannot be demoted: run `pyswarm node promote NODE` first.",)


def test_a_new_label_simulates_nothing():
    world, checks = on_n1(sized("pending", 99)), []
    specs = {"n1": replace(world.snapshot.node("n1").spec, labels={"rack": "a"})}
    predict_loss(world.snapshot, (), specs=specs, now=world.clock.now(), check=lambda: checks.append(1))
    assert not checks
