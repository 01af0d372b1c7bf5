"""What the Routes service reports from the proxy's tasks: loaded files, traffic and logged requests."""

import json
from collections.abc import AsyncGenerator

import pytest
from lib.managers.access_api import SHOP_OPERATOR
from lib.routes.route_api import RouteApi, proxy_node, routed
from msgspec.structs import replace

from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.core.references.proxy_network import backend_address
from pyswarm.manager.features.routes import proxy_reports
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.haproxy.maps import route_id
from pyswarm.manager.features.routes.request_log import RequestLog
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import Task, TaskStatus
from pyswarm.proto.model.routes import PROXY_NAME, Route, RouteOptions
from pyswarm.proto.model.spec import EndpointSpec
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.v1.logs_pb2 import LogMessage, LogOptions, SubscribeLogsRequest

SHOP, BLOG = (Route(host, "", 8000, "http") for host in ("shop.test", "blog.test"))


async def with_routes() -> RouteApi:
    api = await RouteApi.start()
    for stack in ("shop", "blog"):
        await api.deploy(stack, routed(f"{stack}_web", f"{stack}.test", protocol="http"))
    await api.reconcile()
    return api


async def add_task(api: RouteApi, id: str, node_id: str = "p2", *, generation: str = "") -> None:
    task = Task(id, service_id=api.service(PROXY_NAME).id, node_id=node_id, status=TaskStatus(TaskState.RUNNING))
    await api.writer.write((Create(replace(task, desired_state=TaskState.RUNNING)),))
    if generation:
        counters = " ".join(f"gpc{index}=2 gpc{index}_rate(60000)=1" for index in range(13))
        api.responses[id] = f"/run/{generation}.sock user\n0x1: key={route_id(BLOG)} use=0 {counters}\n".encode()


def stored_generation(api: RouteApi) -> str:
    return proxy_files(api.store.view)["generation"].decode().strip()


async def test_the_wanted_generation_includes_an_option_before_the_files_are_written() -> None:
    api = await with_routes()
    assert (await api.list_routes(with_generation=True)).generation == stored_generation(api)
    protected = EndpointSpec(routes=(replace(SHOP, options=RouteOptions(allow=("10.0.0.0/8",))),))
    await api.deploy("shop", replace(routed("shop_web"), endpoint_spec=protected))
    wanted = (await api.list_routes(with_generation=True)).generation
    assert wanted != stored_generation(api)
    await api.reconcile()
    assert wanted == stored_generation(api)


async def test_silent_and_outdated_tasks_are_named_and_the_others_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(proxy_reports, "TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr(proxy_reports, "OUTDATED_SECONDS", -1e12)
    api, lost = await with_routes(), proxy_node(3, version=0)
    await api.writer.write((Create(replace(lost, status=replace(lost.status, state=NodeState.DOWN))),))
    await add_task(api, "current", generation=stored_generation(api))
    await add_task(api, "outdated", generation="0123")
    await add_task(api, "silent")
    await add_task(api, "lost", lost.id)
    response = await api.list_routes(with_traffic=True)
    assert {task.task_id: (task.error, task.is_node_down, task.is_outdated) for task in response.proxy_tasks} == {
        "current": ("", False, False),
        "outdated": ("", False, True),
        "silent": ("no response within 0.01 s", False, False),
        "lost": ("the node is down", True, False),
    }
    assert [[sum(item.total.by_latency) for item in route.traffic] for route in response.routes] == [[22, 22], [0, 0]]
    without_traffic = await api.list_routes(with_tasks=True)
    assert {task.task_id for task in without_traffic.proxy_tasks} == {"current", "outdated", "silent", "lost"}
    assert not any(route.traffic for route in without_traffic.routes)
    assert not (await api.list_routes()).proxy_tasks


async def test_a_task_reports_no_counters_until_it_has_those_from_before_its_reload() -> None:
    api = await with_routes()
    await add_task(api, "task", generation=stored_generation(api))
    peers = b"0x1: [29/Dec/2026:15:30:50] id=reloads disabled=0 flags=%#x resync_timeout=2s\n"
    waiting = f"/run/{stored_generation(api)}.sock user\n".encode() + peers % 0x0
    complete = peers % 0x1103 + api.responses["task"]

    async def report_after(*responses: bytes) -> proxy_reports.ProxyReport:
        remaining = iter(responses)

        async def query(task: Task, port: int, command: bytes) -> bytes:
            return next(remaining)

        (report,) = await proxy_reports.ask_proxies(api.store.view, query, with_traffic=True, now=0)
        return report

    late = await report_after(waiting, waiting)
    assert (late.traffic, late.status.generation, late.status.error) == (None, stored_generation(api), "")
    assert list((await report_after(waiting, complete)).traffic or {}) == [route_id(BLOG)]


async def logged_paths(
    api: RouteApi, lines: list[str], selector: str = "", *, tail: int = -1, at: float = 4e9
) -> list[str]:
    async def open_log(options: LogOptions) -> AsyncGenerator[LogMessage, None]:
        data = "\n".join(lines if options.tail < 0 else lines[-options.tail :]).encode()
        yield LogMessage(task_id="t", pieces=[{"timestamp": at, "data": data}])

    log = RequestLog(api.store, caller_rights(), selector, open_log)
    requests = [
        json.loads(line.data) async for message in log.messages(LogOptions(tail=tail)) for line in message.pieces
    ]
    return [request["Host"] + request["Path"] for request in requests]


def access_line(route: Route, path: str) -> str:
    return (
        f'request: status=200 termination_state=-- target=- host={route.host} route="{route_id(route)}" '
        f'client=192.0.2.1 duration_ms=1 bytes=2 method="GET" path="{path}"'
    )


async def test_a_tail_counts_the_lines_of_the_selected_route() -> None:
    api = await with_routes()
    lines = [*(access_line(SHOP, f"/{n}") for n in range(3)), *[access_line(BLOG, "/")] * 100, "[WARNING] reloading"]
    for selector in ("shop.test", "SHOP.test/", "http://shop.test", "shop_web"):
        assert await logged_paths(api, lines, selector, tail=2) == ["shop.test/1", "shop.test/2"]
    with pytest.raises(NotFound, match="no route matches"):
        await logged_paths(api, lines, "shop.test/api")


async def test_a_scoped_user_gets_only_the_lines_of_their_routes() -> None:
    api = await with_routes()
    failures = [
        f"request failed: status=503 termination_state=SC target={backend_address(api.service(name))}:8000 host={host}"
        for name, host in (("shop_web", "shop.test"), ("blog_web", "blog.test"))
    ]
    lines = [access_line(SHOP, "/mine"), access_line(BLOG, "/theirs"), access_line(Route("other.test"), "/"), *failures]
    assert len(await logged_paths(api, lines)) == 5
    api.act_as(SHOP_OPERATOR)
    assert await logged_paths(api, lines) == ["shop.test/mine", "shop.test"]
    assert await logged_paths(api, lines, at=1.0) == []  # before their service had the route
    with pytest.raises(NotFound):
        await logged_paths(api, lines, "blog.test")
    with pytest.raises(NotFound):
        await anext(api.broker.subscribe(SubscribeLogsRequest(service_ids=[PROXY_NAME])))
