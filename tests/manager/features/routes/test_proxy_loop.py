"""The leader's loops for routes, on a virtual clock. All hosts are under .test, so the local CA signs."""

import asyncio
from contextvars import Context

import pytest
from lib.managers.strict_failures import StrictFailureLog
from lib.routes.route_api import RouteApi, routed
from lib.sim.elapse import elapse
from lib.sim.virtual_time import on_a_virtual_clock
from lib.specs.builders import FakeClock

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.manager.core.leader.runner import run_loops
from pyswarm.manager.features.routes.loop import RELOAD_SECONDS, route_loops
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.model.routes import PROXY_NAME


@pytest.mark.long
@on_a_virtual_clock
async def test_the_proxy_follows_the_routes_at_a_limited_rate() -> None:
    api = await RouteApi.start()
    await api.writer.write((Delete("proxy", PROXY_NAME),))
    async with asyncio.TaskGroup() as group:
        loops = group.create_task(
            run_loops(route_loops(api.store, api.writer, FakeClock(), SYSTEM_ENTROPY), StrictFailureLog()),
            context=Context(),
        )
        await elapse(60)
        assert not api.store.view.count("proxy")

        await api.create(routed("shop_web", "shop.test"))
        await elapse(5)
        first = api.service(PROXY_NAME)
        assert len(first.spec.task_template.container_spec.secrets) == 2

        for number in range(15):
            await api.update(routed("shop_web", f"shop.test/v{number}"))
            await elapse(RELOAD_SECONDS / 10)
        await elapse(5)
        assert api.service(PROXY_NAME).spec_version == first.spec_version + 3
        assert any(b"shop.test/v14" in config.spec.data for config in api.store.view.configs())

        await api.remove("shop_web")
        await elapse(5)
        assert not any(map(api.store.view.count, ("service", "network", "config")))

        await api.create(routed("shop_web", "shop.test"))
        await elapse(1)
        assert api.service(PROXY_NAME).id != first.id
        loops.cancel()
