"""A machine's whole lifecycle on an in-memory cloud, with zero-length pauses."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from lib.cloud.simulator import Host, SimulatedCloud, formed

from pyswarm.deploy.boot import lifecycle, settings
from pyswarm.deploy.boot.files import BootFiles
from pyswarm.deploy.boot.interface import TerminationNotice
from pyswarm.deploy.boot.joining import BootState
from pyswarm.proto.errors import SwarmError

SPOT = TerminationNotice("spot interruption", 1000.0)


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RETRY_SECONDS", "MAINTENANCE_SECONDS", "NOTICE_POLL_SECONDS", "STEP_DOWN_PAUSE_SECONDS"):
        monkeypatch.setattr(lifecycle, name, 0.0)


async def run_machine(host: Host, *stages: Callable[[], object], wait_seconds: float = 1000.0) -> None:
    """Run the machine until each of the stages is reached, and then send it a termination notice."""
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        group.create_task(lifecycle.Lifecycle(host.machine, host, host.disk, wait_seconds).run())  # type: ignore[arg-type]
        for stage in stages:
            while not stage():  # noqa: ASYNC110
                await asyncio.sleep(0)
        host.given = SPOT


async def test_a_worker_joins_signals_the_template_and_drains_on_notice() -> None:
    world = formed()
    host = world.add("worker")
    await run_machine(host, lambda: host.disk.state.last_signal)
    assert (host.events, host.disk.outcome) == (["succeeded", "drained for 300 s", "released"], "")


async def test_a_manager_steps_down_before_it_leaves() -> None:
    host = formed().hosts[0]
    await run_machine(host, lambda: host.disk.state.last_signal)
    assert host.events == ["succeeded", "stepped down", "drained for 300 s", "released"]


async def test_the_last_manager_keeps_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lifecycle, "STEP_DOWN_SECONDS", 0.01)
    host = SimulatedCloud().add("manager")
    await run_machine(host, lambda: host.disk.state.last_signal)
    assert host.events == ["succeeded", "released"]
    assert host.cluster is not None


async def test_a_machine_that_is_no_node_in_time_signals_failure_and_keeps_trying() -> None:
    world = SimulatedCloud()
    host = world.add("worker")
    host.is_frozen = True  # it lives on the event loop, not by the world's steps

    def has_joined() -> bool:
        if len(world.hosts) == 1:
            world.add("manager")
            world.run(60)
        return host.disk.state.last_signal == "success"

    await run_machine(host, lambda: host.disk.state.last_signal == "failure", has_joined, wait_seconds=0.0)
    assert host.events[0].startswith("failed: not joined after 0 s: ")
    assert host.events[1] == "succeeded"


async def test_after_a_notice_it_stays_out_until_the_next_boot_and_signals_once() -> None:
    host = formed().add("worker")
    await run_machine(host, lambda: host.disk.state.last_signal)
    host.given, turns = None, iter(range(500))
    await run_machine(host, lambda: next(turns, None) is None)
    assert host.events == ["succeeded", "drained for 300 s", "released", "released"]
    host.given, host.disk.boot_id = None, "second"
    await run_machine(host, lambda: host.disk.state.was_member)
    assert host.events[4:] == ["drained for 300 s", "released"]


def test_boot_state_persists_and_damage_is_reported(tmp_path: Path) -> None:
    assert BootFiles(tmp_path).read() == BootState()
    BootFiles(tmp_path).write(BootState(founding=2))
    assert BootFiles(tmp_path).read() == BootState(founding=2)
    (tmp_path / "memory.json").write_bytes(b"\xff")
    with pytest.raises(SwarmError, match=r"memory\.json is damaged"):
        BootFiles(tmp_path).read()


@pytest.mark.parametrize(
    ("text", "named"), [(b"", "truncated"), (b'{"provider": "gcp"}', "provider"), (b'{"token": "x"}', "token")]
)
def test_invalid_settings_are_reported_with_the_field(text: bytes, named: str) -> None:
    with pytest.raises(SwarmError, match=named):
        settings.parse(text)
