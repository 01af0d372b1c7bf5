"""How `switch` starts standalone containers in pyswarm and waits for them, on a virtual clock."""

import asyncio
from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from lib.sim.virtual_time import VirtualLoop

from pyswarm.cli.view.containers.container_rows import StoredContainer
from pyswarm.deploy.migrate.plan.records import Group, Standalone
from pyswarm.deploy.migrate.target import standalone
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.standalone import StandaloneRestartPolicy, StandaloneSpec

FLEET: Any = None


class Node:
    """Each container has a restart policy, and a function from the time to its state after a start."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, **containers: tuple[str, Callable[[float], str]]) -> None:
        self.starts: list[tuple[str, float]] = []
        self._containers = containers
        specs = (StandaloneSpec(name=n, restart=StandaloneRestartPolicy(p)) for n, (p, _) in containers.items())
        items = tuple(Standalone(machine="m1", spec=spec, image_id="", created="") for spec in specs)
        self.group = Group(members=tuple(containers), containers=items)
        monkeypatch.setattr(standalone, "containers_of", self._list)
        monkeypatch.setattr(standalone, "_start", self._start)

    def switch(self, *, services_healthy_at: float = 0) -> None:
        services_are_healthy = asyncio.Event()

        async def wait_until_healthy() -> None:
            await services_are_healthy.wait()
            await standalone.wait_until_healthy(FLEET, self.group, timeout_seconds=120)

        async def run() -> None:
            self._origin = asyncio.get_running_loop().time()
            asyncio.get_running_loop().call_later(services_healthy_at, services_are_healthy.set)
            await standalone.start(FLEET, self.group, {("m1", name) for name in self._containers}, wait_until_healthy)
            await wait_until_healthy()

        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(run())

    def _now(self) -> float:
        return asyncio.get_running_loop().time() - self._origin

    async def _start(self, _machine: object, id: str) -> None:
        self.starts.append((id, self._now()))

    async def _list(self, _fleet: object, _group: Group) -> list[tuple[object, StoredContainer]]:
        now, started = self._now(), dict(self.starts)
        states = {n: state_at(now) if n in started else "created" for n, (_, state_at) in self._containers.items()}
        return [
            (
                SimpleNamespace(name="m1"),
                StoredContainer(n, n, "", (), {}, state, 0, exit_code=3 * (state != "running")),
            )
            for n, state in states.items()
        ]


def test_a_script_without_a_restart_policy_that_fails_is_not_run_again(monkeypatch):
    node = Node(monkeypatch, backup=("no", lambda _: "exited"))
    with pytest.raises(FailedPrecondition, match="backup on m1 has exited with 3") as raised:
        node.switch()
    assert node.starts == [("backup", 0)]
    assert "docker update --restart on-failure backup" in raised.value.remedy


def test_a_container_may_crash_while_its_restart_policy_restarts_it(monkeypatch):
    Node(monkeypatch, web=("always", lambda now: "restarting" if now < 40 else "running")).switch()
    # Between an exit and the worker's decision to restart it, a container is listed as exited.
    node = Node(monkeypatch, web=("always", lambda now: "exited" if int(now) == 30 else "restarting"))
    with pytest.raises(FailedPrecondition, match="within 120 s: container web on m1 exits with 3"):
        node.switch()
    assert node.starts == [("web", 0)]


@pytest.mark.parametrize(("services_healthy_at", "started_at"), [(9, 14), (100, 20)])
def test_one_without_a_restart_policy_waits_for_its_database_but_may_be_it(
    monkeypatch, services_healthy_at, started_at
):
    node = Node(monkeypatch, cache=("always", lambda _: "running"), app=("no", lambda _: "running"))
    node.switch(services_healthy_at=services_healthy_at)
    assert node.starts == [("cache", 0), ("app", started_at)]
