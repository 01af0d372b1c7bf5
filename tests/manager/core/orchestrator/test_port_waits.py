"""An update does not lose a port that the replaced task served, and every other update goes as it always did."""

import pytest
from lib.specs.builders import a_service_spec
from lib.worlds.port_world import PortWorld, Program
from msgspec.structs import replace

from pyswarm.common.rules.convergence.deadline import apply_deadline
from pyswarm.common.rules.convergence.model import Convergence, Goal, Observation, ServiceProgress, Timers
from pyswarm.common.rules.convergence.verdict import evaluate
from pyswarm.common.rules.tasks.served_ports import PORT_WAIT_SECONDS, port_problem
from pyswarm.manager.api.explain.networks import networks_of_service
from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference
from pyswarm.manager.core.orchestrator.revalidate import affects_decisions
from pyswarm.manager.core.orchestrator.updates.port_waits import LOOPBACK_SECONDS
from pyswarm.proto.model.objects import Listeners
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, ServiceSpec, UpdateConfig
from pyswarm.proto.model.states import FailureAction, TaskState, UpdateOrder, UpdateState

SERVING, LOOPBACK, SILENT = Listeners((8000,)), Listeners(loopback_ports=(8000,)), Listeners()
ROUTED = EndpointSpec(routes=(Route("shop.test", target_port=8000),))
PUBLISHED = EndpointSpec(ports=(PortConfig(target_port=8000, published_port=80),))
TWO_PORTS = EndpointSpec(ports=(*PUBLISHED.ports, PortConfig(target_port=9000, published_port=9000)))
START_FIRST, STOP_FIRST = UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST

every_order = pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
every_endpoint = pytest.mark.parametrize("endpoint", [ROUTED, PUBLISHED], ids=["routed", "published"])


def always(listeners: Listeners | None) -> Program:
    return lambda _: listeners


def after(seconds: float, first: Listeners = SILENT) -> Program:
    return lambda age: SERVING if age >= seconds else first


def web(endpoint: EndpointSpec = ROUTED, order: UpdateOrder = START_FIRST, replicas: int = 1, **config) -> ServiceSpec:
    update = UpdateConfig(order=order, **config)
    spec = a_service_spec("web", image="lab.test/web:1", replicas=replicas, update=update)
    return replace(spec, endpoint_spec=endpoint, rollback_config=UpdateConfig(order=order))


def version(spec: ServiceSpec, number: int) -> ServiceSpec:
    container = replace(spec.task_template.container_spec, image=f"lab.test/web:{number}")
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


def updating(spec: ServiceSpec, new: Program, *, old: Listeners | None = SERVING) -> PortWorld:
    """Version 3 serves port 8000."""
    world = PortWorld({"lab.test/web:1": always(old), "lab.test/web:2": new, "lab.test/web:3": always(SERVING)})
    world.create(spec)
    world.settle()
    world.update(version(spec, 2))
    return world


def follow(world: PortWorld) -> tuple[ServiceProgress, float]:
    """Wait as `service update` does; also return for how many seconds."""
    started_at, timers, clocks = world.clock.now(), Timers(), None
    while True:
        world.step()
        service = world.service("web")
        assert service.spec.mode.replicated is not None
        observation = Observation(service, service.spec.mode.replicated.replicas, world.tasks("web"))
        verdict = evaluate(Goal(service.id, "web"), observation, timers, world.clock.now())
        verdict, clocks = apply_deadline(verdict, observation, clocks, world.clock.now())
        timers = verdict.timers
        if verdict.progress.outcome is not Convergence.WORKING:
            return verdict.progress, world.clock.now() - started_at


def running_listeners(world: PortWorld) -> list[Listeners | None]:
    return [task.status.listeners for task in world.running("web")]


@pytest.mark.long
@every_endpoint
@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.RETRY])
def test_the_old_tasks_keep_serving_when_the_new_one_listens_on_loopback(endpoint, action) -> None:
    world = updating(web(endpoint, replicas=3, failure_action=action), always(LOOPBACK))
    world.after_round.append(lambda _: assert_all_serve(world, at_least=3))
    progress, seconds = follow(world)
    assert progress.outcome is Convergence.FAILED
    assert progress.note.endswith("the task listens on 8000 only on loopback; the task that it replaces served 8000")
    assert "0.0.0.0:8000" in progress.remedy
    assert "pyswarm service rollback web" in progress.remedy
    assert LOOPBACK_SECONDS <= seconds < LOOPBACK_SECONDS + 10
    assert world.service("web").update_status.state is UpdateState.PAUSED
    world.update(version(web(endpoint, replicas=3), 3))
    assert follow(world)[0].outcome is Convergence.CONVERGED


def assert_all_serve(world: PortWorld, *, at_least: int) -> None:
    listeners = running_listeners(world)
    assert set(listeners) == {SERVING}
    assert len(listeners) >= at_least


@every_order
def test_a_rollback_restores_the_port_and_the_cause_is_still_named(order: UpdateOrder) -> None:
    world = updating(web(order=order, failure_action=FailureAction.ROLLBACK), always(LOOPBACK))
    progress, _ = follow(world)
    assert progress.note.startswith("the update failed and was rolled back: the task listens on 8000 only on loopback")
    assert running_listeners(world) == [SERVING]
    facts = networks_of_service(world.snapshot, world.service("web"), world.tasks("web")).facts
    assert "was rolled back: the task listens on 8000 only on loopback" in facts[0]


def test_stop_first_loses_one_replica_and_sends_it_no_connections() -> None:
    world = updating(web(PUBLISHED, STOP_FIRST, replicas=3), always(LOOPBACK))
    world.after_round.append(lambda _: assert_all_serve(world, at_least=2))
    assert follow(world)[0].outcome is Convergence.FAILED


@pytest.mark.parametrize(("replicas", "parallelism"), [(1, 1), (3, 0)])
def test_a_task_is_not_held_when_no_other_one_serves(replicas: int, parallelism: int) -> None:
    world = updating(web(PUBLISHED, STOP_FIRST, replicas, parallelism=parallelism), always(LOOPBACK))
    assert follow(world)[0].outcome is Convergence.FAILED
    assert running_listeners(world) == [LOOPBACK] * replicas


def test_a_held_task_is_released_on_its_node_when_the_old_task_is_lost() -> None:
    world = updating(web(), always(LOOPBACK))
    world.run_for(5)
    (old,), (new,) = world.running("web"), world.fresh("web")
    assert new.state is TaskState.STARTING
    sent = assignments_of(world.snapshot, new.node_id)
    world.kill(old.node_id)
    world.run_for(5)
    assert [each.task.id for each in difference(sent, assignments_of(world.snapshot, new.node_id)).update] == [new.id]
    assert running_listeners(world) == [LOOPBACK]


def test_the_leader_decides_again_when_a_held_task_reports_its_listeners() -> None:
    world = updating(web(), always(LOOPBACK))
    world.run_for(5)
    (held,) = world.fresh("web")
    before = replace(held, version=held.version - 1, status=replace(held.status, listeners=None))
    assert affects_decisions(before, held)
    assert not affects_decisions(replace(before, status=replace(held.status, message="starting")), held)


def test_a_second_broken_version_fails_too_after_the_old_task_has_stopped() -> None:
    spec = web(order=STOP_FIRST)
    world = updating(spec, always(LOOPBACK))
    follow(world)
    world.programs["lab.test/web:3"] = always(LOOPBACK)
    world.update(version(spec, 3))
    assert follow(world)[0].outcome is Convergence.FAILED


def test_replicas_that_the_same_update_adds_are_held_too() -> None:
    world = updating(web(), always(LOOPBACK))
    world.update(version(web(replicas=3), 2))
    world.after_round.append(lambda _: assert_all_serve(world, at_least=1))
    assert follow(world)[0].outcome is Convergence.FAILED


@every_order
@every_endpoint
def test_a_program_that_moves_to_another_port_fails_the_update(endpoint: EndpointSpec, order: UpdateOrder) -> None:
    progress, _ = follow(updating(web(endpoint, order), always(Listeners((80,)))))
    assert progress.outcome is Convergence.FAILED
    assert "nothing listens on 8000; the task listens on 80" in progress.note


def test_a_published_port_that_is_led_to_a_wrong_target_fails_the_update() -> None:
    world = updating(web(PUBLISHED), always(SERVING))
    world.update(version(web(EndpointSpec(ports=(PortConfig(target_port=81, published_port=80),))), 2))
    progress, _ = follow(world)
    assert progress.outcome is Convergence.FAILED
    assert "nothing listens on 81; the task listens on 8000" in progress.note


def test_correcting_the_route_releases_the_task() -> None:
    world = updating(web(), always(Listeners((80,))))
    follow(world)
    world.update(version(web(EndpointSpec(routes=(Route("shop.test", target_port=80),))), 2))
    world.run_for(10)
    assert running_listeners(world) == [Listeners((80,))]


@pytest.mark.long
@every_order
@every_endpoint
@pytest.mark.parametrize("program", [after(45), after(20, LOOPBACK), after(200)], ids=["slow", "initializes", "slower"])
@pytest.mark.parametrize("deadline", [0, 600])
def test_a_slow_program_deploys(endpoint: EndpointSpec, order: UpdateOrder, program: Program, deadline: int) -> None:
    world = updating(web(endpoint, order, progress_deadline_seconds=deadline), program)
    assert follow(world)[0].outcome is Convergence.CONVERGED


@every_order
@every_endpoint
def test_a_short_progress_deadline_does_not_cut_the_wait_short(endpoint: EndpointSpec, order: UpdateOrder) -> None:
    progress, _ = follow(updating(web(endpoint, order, progress_deadline_seconds=5), after(45)))
    assert (progress.outcome, progress.warning) == (Convergence.CONVERGED, "")


@pytest.mark.long
def test_a_route_is_served_throughout_the_update_of_a_slow_program() -> None:
    world = updating(web(replicas=2), after(200))
    world.after_round.append(lambda _: assert_all_serve(world, at_least=2))
    assert follow(world)[0].outcome is Convergence.CONVERGED


def test_a_program_that_never_opens_the_port_of_its_route_fails_at_the_progress_deadline() -> None:
    world = updating(web(), always(SILENT))
    progress, _ = follow(world)
    assert "did not run within 600 s: nothing listens on 8000" in progress.note
    assert running_listeners(world) == [SERVING]


@every_order
def test_a_published_port_that_is_opened_on_demand_is_a_warning(order: UpdateOrder) -> None:
    progress, seconds = follow(updating(web(PUBLISHED, order), always(SILENT)))
    assert progress.outcome is Convergence.CONVERGED
    assert progress.warning.startswith("service web: nothing listens on 8000")
    assert seconds < PORT_WAIT_SECONDS + 15


@every_order
def test_one_of_several_published_ports_is_a_warning_without_a_long_wait(order: UpdateOrder) -> None:
    progress, seconds = follow(updating(web(TWO_PORTS, order), always(SERVING), old=Listeners((8000, 9000))))
    assert progress.outcome is Convergence.CONVERGED
    assert progress.warning.startswith("service web: nothing listens on 9000; the task listens on 8000")
    assert seconds < 15


@pytest.mark.long
@every_order
@pytest.mark.parametrize(
    ("old", "new"),
    [(SERVING, SERVING), (SILENT, SILENT), (LOOPBACK, LOOPBACK), (None, LOOPBACK), (SERVING, None)],
    ids=["healthy", "never served", "always on loopback", "old agent", "new task on an old agent"],
)
def test_an_update_that_loses_no_port_is_no_slower_and_writes_no_more(order, old, new) -> None:
    spec = web(order=order, replicas=3)
    world, unreported = updating(spec, always(new), old=old), updating(spec, always(None), old=None)
    progress, seconds = follow(world)
    assert (progress.outcome, seconds) == (Convergence.CONVERGED, follow(unreported)[1])
    assert world.snapshot.version == unreported.snapshot.version


def test_a_task_that_stops_listening_later_is_reported_and_left_running() -> None:
    world = updating(web(), lambda age: SERVING if age < 100 else SILENT)
    follow(world)
    (task,) = world.running("web")
    world.run_for(300)
    assert [each.id for each in world.running("web")] == [task.id]
    assert world.service("web").update_status.state is UpdateState.COMPLETED
    assert port_problem(world.service("web"), world.tasks("web")) is not None
