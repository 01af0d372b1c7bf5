"""A service whose routes cannot be planned does not block the others, and is never left unprotected."""

from typing import Any

import pytest
from lib.routes.route_api import NOW, RouteApi, routed
from lib.specs.builders import FakeClock
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader.failures import FailureLog, LoopFailures
from pyswarm.manager.features.routes import proxy_plan
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.haproxy.maps import parse_route_maps
from pyswarm.manager.features.routes.haproxy.spellings import SPELLINGS_MAP
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.model.routes import RouteOptions
from pyswarm.proto.model.spec import EndpointSpec, ServiceSpec

OFFICE = RouteOptions(allow=("192.0.2.0/24",))


def with_options(spec: ServiceSpec, options: RouteOptions) -> ServiceSpec:
    routes = tuple(replace(route, options=options) for route in spec.endpoint_spec.routes)
    return replace(spec, endpoint_spec=EndpointSpec(routes=routes))


def fail_to_forward(monkeypatch: pytest.MonkeyPatch, *paths: str) -> None:
    render = proxy_plan.render

    def faulty(backends: Any, *others: Any) -> dict[str, bytes]:
        if any(backend.address and backend.route.path in paths for backend in backends):
            raise KeyError("bug")
        return render(backends, *others)

    monkeypatch.setattr(proxy_plan, "render", faulty)


def planned_files(api: RouteApi, failures: LoopFailures) -> dict[str, bytes]:
    plan = proxy_plan.plan_proxy(api.store.view, new_id=SYSTEM_ENTROPY.new_id, now=NOW, isolate=failures.isolate)
    changes = [change for change in (*plan.preparation, *plan.service) if isinstance(change, Create | Update)]
    return proxy_files(api.store.view.with_changes(changes, version=api.store.view.version + 1))


@pytest.fixture
def failures() -> LoopFailures:
    return LoopFailures("routes", FailureLog(FakeClock()))


async def test_the_failing_routes_are_closed_and_keep_their_guard(
    monkeypatch: pytest.MonkeyPatch, failures: LoopFailures
):
    api = await RouteApi.start()
    await api.create(routed("shop_web", "shop.test"))
    await api.create(routed("shop_docs", "shop.test/docs"))
    await api.create(with_options(routed("shop_admin", "shop.test/admin"), OFFICE))
    fail_to_forward(monkeypatch, "/admin", "/docs")
    files = planned_files(api, failures)
    routes = parse_route_maps(files)["https"]
    assert routes["shop.test/"].startswith("services-guarded/")
    assert routes["shop.test/docs/"].startswith("unavailable")
    assert routes["shop.test/admin/"].startswith("unavailable")
    assert "-protected" in routes["shop.test/admin/"]
    assert "-protected" not in routes["shop.test/docs/"]
    assert b"/admin/" in files[SPELLINGS_MAP]
    assert {failure.work.id for failure in failures.recent()} == {
        api.service(f"shop_{n}").id for n in ("admin", "docs")
    }


async def test_a_fault_in_every_route_changes_nothing_unless_protection_is_pending(
    monkeypatch: pytest.MonkeyPatch, failures: LoopFailures
):
    api, spec = await RouteApi.start(), routed("shop_admin", "shop.test/admin")
    await api.create(spec)
    await api.reconcile()
    fail_to_forward(monkeypatch, "/admin")
    with pytest.raises(KeyError):
        planned_files(api, failures)
    await api.update(with_options(spec, OFFICE))
    assert parse_route_maps(planned_files(api, failures))["https"]["shop.test/admin/"].startswith("unavailable")
