"""Whether a task serves its ports, and that every place that shows it gives the same answer."""

import pytest
from lib.specs.builders import a_node, a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages.status import service_status
from pyswarm.cli.dashboard.records import TaskCounts
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.services.routes import RouteReport, port_warnings, route_row
from pyswarm.common.rules.tasks.served_ports import PORT_WAIT_SECONDS, port_problem
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.api.explain.explanation import explain_service
from pyswarm.manager.api.overview.counts import TaskCounter
from pyswarm.manager.features.metrics.figures import fill_cluster_metrics
from pyswarm.manager.features.metrics.outcomes import Outcomes
from pyswarm.manager.features.routes.servicer import _route_list
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Listeners, Service, Task, UpdateStatus
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, PortConfig, ReplicatedJob
from pyswarm.proto.model.states import TaskState, UpdateState
from pyswarm.proto.v1 import metrics_pb2

ELSEWHERE = "nothing listens on 8000; the task listens on 80"


def web(*, routed: tuple[int, ...] = (), tcp: tuple[int, ...] = (), udp: tuple[int, ...] = (), **of_spec) -> Service:
    ports = [
        PortConfig(protocol=name, target_port=port) for name, each in (("tcp", tcp), ("udp", udp)) for port in each
    ]
    routes = tuple(Route(f"p{port}.test", target_port=port, protocol="http") for port in routed)
    return a_service(
        spec=replace(a_service_spec(**of_spec), endpoint_spec=EndpointSpec(ports=tuple(ports), routes=routes))
    )


def listening(listeners: Listeners | None, id: str = "t1", **of_task) -> Task:
    task = a_task(id, node="n1", **of_task)
    return replace(task, status=replace(task.status, listeners=listeners))


@pytest.mark.parametrize(
    ("service", "listeners", "expected"),
    [
        (web(routed=(8000,)), Listeners((8000,)), ""),
        (web(routed=(8000,)), None, ""),
        (web(routed=(8000,)), Listeners((80,)), ELSEWHERE),
        (web(routed=(80, 8000)), Listeners((80,)), ELSEWHERE),
        (web(routed=(8000,)), Listeners((), (8000,)), "the task listens on 8000 only on loopback"),
        (web(routed=(8000,)), Listeners((), (80,)), f"{ELSEWHERE} only on loopback"),
        (web(tcp=(8000,)), Listeners((80,)), ELSEWHERE),
        (web(tcp=(80, 8000)), Listeners((80,)), ""),
        (web(tcp=(80, 8000)), Listeners((80,), (8000,)), "the task listens on 8000 only on loopback"),
        (
            web(tcp=tuple(range(1, 9))),
            Listeners(),
            "nothing listens on 1, 2, 3, 4, 5 and 3 more; the task has no TCP port open",
        ),
        (web(udp=(53,)), Listeners(), ""),
        (web(tcp=(53,), udp=(53,)), Listeners(), ""),
        (web(tcp=(8000,), job=ReplicatedJob()), Listeners(), ""),
        (web(), Listeners((), (8000,)), ""),
    ],
)
def test_what_counts_as_a_problem(service: Service, listeners: Listeners | None, expected: str) -> None:
    problem = port_problem(service, [listening(listeners)])
    assert (problem.message if problem else "") == expected


def test_only_running_tasks_that_get_connections_are_judged() -> None:
    wrong, shut = Listeners((80,)), listening(Listeners())
    tasks = [
        listening(Listeners((8000,))),
        listening(wrong),
        listening(wrong, state=TaskState.STARTING),
        listening(wrong, desired=TaskState.SHUTDOWN),
        replace(shut, status=replace(shut.status, is_shut=True)),
    ]
    problem = port_problem(web(routed=(8000,)), tasks)
    assert problem is not None
    assert problem.message == f"{ELSEWHERE} (1 of 3 tasks)"


def test_an_old_task_is_not_judged_by_the_published_ports_of_an_update() -> None:
    service = replace(web(tcp=(8000,)), spec_version=2, update_status=UpdateStatus(UpdateState.PAUSED))
    assert port_problem(service, [listening(Listeners((80,)), spec_version=1)]) is None


def test_every_place_gives_the_same_answer() -> None:
    service = web(routed=(80, 8000))
    snapshot = Snapshot.of(a_node("n1"), service, a_revision(service), listening(Listeners((80,))), version=1)

    explanation = explain_service(snapshot, service, ())
    assert explanation.state == "1 of 1 tasks run, but a port is not served by 1"
    assert ELSEWHERE in explanation.facts

    reports = [
        RouteReport(Route(), "", "web", None, each.port_problem, port_remedy=each.port_remedy)
        for each in _route_list(snapshot, UNRESTRICTED, (), 0).routes
    ]
    assert [route_row(report, 0)["PortProblem"] for report in reports] == ["", ELSEWHERE]
    assert port_warnings(reports * 2) == [(f"service web: {ELSEWHERE}", explanation.remedies[0])]

    _, health, counts = TaskCounter(snapshot, UNRESTRICTED, now=PORT_WAIT_SECONDS).of_service(service)
    assert (counts.not_serving, counts.port_problem) == (1, ELSEWHERE)
    status = service_status(ServiceRow(service, 1, 1, health=health), TaskCounts())
    assert (status.tone, status.label) == ("warn", "Degraded")
    assert status.detail == f"its task is not serving a port: {ELSEWHERE}"

    figures = metrics_pb2.ClusterMetrics()
    list(
        fill_cluster_metrics(
            figures, snapshot, rights=UNRESTRICTED, outcomes=Outcomes(), certificate_expiry=lambda _: None, now=0
        )
    )
    (row,) = figures.services
    assert row.tasks_not_serving == 1
    assert row.port_problem.partition("\n")[0] == ELSEWHERE
