"""Who may put a stack's routes into maintenance, what the proxy then gets, and what stays quiet meanwhile."""

from typing import Any

import pytest
from lib.managers.access_api import SHOP_OPERATOR, in_stack
from lib.routes.route_api import NOW, RouteApi, routed
from lib.specs.elevated import port
from msgspec.structs import replace

from pyswarm.manager.core.releases.operator_requests import lock_stack, unlock_stack
from pyswarm.manager.features.alerts.counter_window import CounterWindow
from pyswarm.manager.features.alerts.predicates.routes import route_alerts
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.haproxy.maps import parse_route_maps
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.releases import StackLock
from pyswarm.proto.model.routes import MAINTENANCE_PAGE_BYTES_MAX
from pyswarm.proto.model.spec import PortConfig
from pyswarm.proto.v1 import control_pb2
from pyswarm.proto.v1 import routes_pb2 as pb

ALICE = replace(SHOP_OPERATOR, domains=("shop.test", "www.shop.test"))
WEB = routed("shop_web", "shop.test")


async def two_stacks() -> RouteApi:
    api = await RouteApi.start()
    await api.deploy("blog", routed("blog_web", "blog.test"))
    await api.deploy("shop", WEB)
    api.act_as(ALICE)
    return api


async def start(api: RouteApi, stack: str = "shop", **fields: Any) -> pb.MaintenancePlan:
    return await api.routes.StartMaintenance(pb.StartMaintenanceRequest(stack=stack, **fields), None)


async def end(api: RouteApi, **fields: Any) -> pb.MaintenancePlan:
    return await api.routes.EndMaintenance(pb.EndMaintenanceRequest(stack="shop", **fields), None)


async def pages(api: RouteApi) -> dict[str, str]:
    """Let the leader write the proxy's files, and return the page of each host that has one."""
    await api.reconcile()
    files = proxy_files(api.store.view)
    sections = {key.rstrip("/"): value.partition("/")[0] for key, value in parse_route_maps(files)["https"].items()}
    paged = {host: name.removeprefix("page") for host, name in sections.items() if name.startswith("page")}
    return {host: files[f"maintenance-{number}.html"].decode() for host, number in paged.items()}


async def test_the_page_outlasts_a_deploy_which_reminds_of_it_but_not_the_stack() -> None:
    api = await two_stacks()
    await start(api, page="<h1>Back at four</h1>")
    response = await api.deploy("shop", routed("shop_web", "shop.test", "www.shop.test", image="web:2"))
    assert await pages(api) == dict.fromkeys(("shop.test", "www.shop.test"), "<h1>Back at four</h1>")
    assert any("stack maintenance off shop" in warning for warning in response.warnings)
    assert [route.maintenance.user for route in (await api.list_routes()).routes] == ["alice", "alice"]

    await api.control.RemoveStack(control_pb2.RemoveStackRequest(name="shop"), None)
    await api.deploy("shop", WEB)
    assert await pages(api) == {}


async def test_a_message_stays_text() -> None:
    api = await two_stacks()
    await start(api, message="<script>{x}</script>")
    assert "&lt;script&gt;{x}&lt;/script&gt;" in (await pages(api))["shop.test"]


async def test_a_dry_run_predicts_the_result_and_changes_nothing() -> None:
    api = await two_stacks()
    published = replace(WEB.endpoint_spec, ports=(PortConfig(target_port=8000, published_port=8080),))
    await api.deploy("shop", replace(WEB, endpoint_spec=published))
    version = api.store.view.version

    predicted = await start(api, dry_run=True)
    assert api.store.view.version == version
    assert "published port 8080" in predicted.open_ports[0]
    assert predicted == await start(api)

    predicted = await end(api, dry_run=True)
    assert predicted.was_on
    assert predicted.routes[0].outage, "no task runs"
    assert predicted == await end(api)
    assert not (await end(api)).was_on


async def test_a_route_in_maintenance_raises_no_outage() -> None:
    def down() -> list[str]:
        findings = route_alerts(api.store.view, (), CounterWindow(60.0), now=NOW + 3600)
        return sorted(each.stack for each in findings if isinstance(each, Alert) and each.rule == "PyswarmRouteDown")

    api = await two_stacks()
    assert down() == ["blog", "shop"]
    await start(api)
    assert down() == ["blog"]
    assert not (await api.list_routes()).routes[0].outage
    await end(api)
    assert down() == ["blog", "shop"]


async def test_an_operator_covers_neither_another_stack_nor_an_admins_service() -> None:
    api = await two_stacks()
    with pytest.raises(NotFound, match="no such stack"):
        await start(api, "blog")

    api.act_as(None)
    elevated = port(25)(WEB)
    await api.deploy(
        "shop", replace(WEB, endpoint_spec=replace(elevated.endpoint_spec, routes=WEB.endpoint_spec.routes))
    )
    api.act_as(ALICE)
    for dry_run in (True, False):
        with pytest.raises(PermissionDenied):
            await start(api, dry_run=dry_run)


async def test_a_stack_without_releases_keeps_its_record_for_a_lock_or_maintenance() -> None:
    api = await RouteApi.start()
    await api.create(WEB)
    await api.writer.update(lambda snapshot: lock_stack(snapshot, "shop", StackLock("bob", "an incident")))
    await start(api)
    await api.writer.update(lambda snapshot: unlock_stack(snapshot, "shop"))
    assert list(await pages(api)) == ["shop.test"]
    await end(api)
    assert api.store.view.stack("shop") is None


async def test_what_cannot_be_shown_is_refused() -> None:
    api = await two_stacks()
    too_large = "é" * (MAINTENANCE_PAGE_BYTES_MAX // 2 + 1)
    for fields in ({"page": ""}, {"page": too_large}, {"page": "a", "message": "b"}, {"message": "a" * 3000}):
        with pytest.raises(InvalidArgument):
            await start(api, **fields)

    await api.deploy("shop", in_stack("shop_web"))
    with pytest.raises(FailedPrecondition, match="no route"):
        await start(api)
