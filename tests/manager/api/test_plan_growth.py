"""The managers' part of planning a stack grows in proportion to its services."""

from collections.abc import Callable
from functools import partial

import pytest
from lib.complexity.growth import GROWTH_MAX, growth
from lib.managers.access_api import AccessApi, in_stack, stack_request
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import TASK_FEATURES
from pyswarm.manager.api.control import stacks
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.spec import ContainerSpec, Mount, ServiceSpec
from pyswarm.proto.model.states import MountType

SIZES = (50, 200, 500)


def with_volume(number: int, *, version: int) -> ServiceSpec:
    mount = Mount(MountType.VOLUME, f"shop_data{number}", "/data", single_node=True)
    return in_stack(f"shop_s{number}", container=ContainerSpec(f"app{number}:{version}", mounts=(mount,)))


async def planning(size: int, monkeypatch: pytest.MonkeyPatch, *, is_deployed: bool) -> Callable[[], object]:
    """Return the work that a plan does in another thread, where the step counter would not see it."""
    api = await AccessApi.start()
    (node,) = api.store.view.nodes()
    await api.writer.write((Update(replace(node, description=replace(node.description, features=TASK_FEATURES))),))
    if is_deployed:
        await api.deploy("shop", *(with_volume(number, version=1) for number in range(size)))

    jobs: list[Callable[[], object]] = []

    async def record(function: Callable[..., object], *arguments: object) -> object:
        jobs.append(partial(function, *arguments))
        return function(*arguments)

    specs = (with_volume(number, version=2) for number in range(size))
    with monkeypatch.context() as patch:
        patch.setattr(stacks, "in_callers_thread", record)
        plan = await api.control.PlanStack(stack_request("shop", *specs), None)

    assert jobs
    assert [len(service.tasks) for service in plan.services] == [1] * size
    assert all(service.tasks[0].node for service in plan.services)
    return lambda: [job() for job in jobs]


@pytest.mark.thorough
@pytest.mark.parametrize("is_deployed", [False, True])
async def test_services_with_a_volume_each(is_deployed: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    works = {size: await planning(size, monkeypatch, is_deployed=is_deployed) for size in SIZES}
    assert growth(works.__getitem__, SIZES, most=30_000_000) <= GROWTH_MAX
