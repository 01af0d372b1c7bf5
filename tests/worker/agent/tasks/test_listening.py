"""An agent reports what a task listens on, and holds a new task that lacks a port of its predecessor."""

import asyncio
import os
import socket
from contextlib import ExitStack

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.sim.virtual_time import on_a_virtual_clock
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.proto.model.objects import Listeners, PortWait
from pyswarm.proto.model.spec import HealthConfig, PortConfig
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.tasks import listening, network_request, wait_reporter
from pyswarm.worker.kernel.dumps import listening_tcp_sockets
from pyswarm.worker.kernel.socket_tables import listeners_of, read_listeners

SERVING, LOOPBACK = Listeners((8000,)), Listeners(loopback_ports=(8000,))
HELD = PortWait((8000,), is_held=True)


@pytest.fixture(autouse=True)
def short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listening, "WAIT_SECONDS_MAX", 0.0)
    monkeypatch.setattr(listening, "watch_interval_seconds", lambda *_, **__: 0.005)
    monkeypatch.setattr(listening, "FIRST_LISTENER_PAUSE_SECONDS_MIN", 0.005)
    monkeypatch.setattr(network_request, "DRAIN_SECONDS_MIN", 0.0)


def start(driven: TaskHarness, listeners: Listeners | None, wait: PortWait | None = None) -> None:
    task, ports = replace(driven.accepted.task, port_wait=wait), (PortConfig(target_port=8000, published_port=80),)
    driven.accepted = replace(driven.accepted, task=task, ports=ports)
    driven.network.listening = listeners
    driven.controller = driven.make()
    driven.start()


async def looked_again(driven: TaskHarness) -> None:
    reads = driven.network.listener_reads
    await eventually(lambda: driven.network.listener_reads > reads + 2)


async def test_a_healthy_task_reports_its_listeners_with_running_and_never_again(driven: TaskHarness) -> None:
    start(driven, SERVING, HELD)
    assert (await driven.until(TaskState.RUNNING)).listeners == SERVING
    driven.network.listening = Listeners((8000, 41234), loopback_ports=(9229,))
    await looked_again(driven)
    assert [status.state for status in driven.reports if status.listeners] == [TaskState.RUNNING]
    driven.desire(TaskState.SHUTDOWN)
    assert (await driven.until(TaskState.SHUTDOWN)).listeners is None


async def test_a_task_without_ports_runs_at_once_and_is_watched_until_it_listens(driven: TaskHarness) -> None:
    driven.network.listening = Listeners()
    driven.start()
    running = await driven.until(TaskState.RUNNING)
    assert (running.listeners, running.is_checked) == (None, False)
    await looked_again(driven)
    assert driven.reports[-1] is running
    driven.network.listening = LOOPBACK
    await eventually(lambda: driven.reports[-1] == replace(running, listeners=LOOPBACK))
    driven.network.listening = Listeners((50051,), (8000,))
    await eventually(lambda: driven.reports[-1].listeners == driven.network.listening)
    assert not [task for task in asyncio.all_tasks() if task.get_name() == "listeners"]


async def test_a_task_without_ports_reports_its_passed_check_and_then_its_listeners(driven: TaskHarness) -> None:
    check = HealthConfig(("CMD", "true"), interval_seconds=0.01)
    container = replace(driven.accepted.spec.container_spec, healthcheck=check)
    driven.accepted = replace(driven.accepted, spec=replace(driven.accepted.spec, container_spec=container))
    driven.controller = driven.make()
    driven.network.listening = SERVING
    driven.start()
    assert (await driven.until(TaskState.RUNNING)).is_checked
    await eventually(lambda: driven.reports[-1].listeners == SERVING)
    driven.desire(TaskState.SHUTDOWN)
    assert not (await driven.until(TaskState.SHUTDOWN)).is_checked


async def test_a_task_that_stops_listening_is_reported_also_by_the_next_agent(driven: TaskHarness) -> None:
    start(driven, SERVING)
    running = await driven.until(TaskState.RUNNING)
    await driven.stop()
    driven.accepted = replace(driven.accepted, status=running)
    container = driven.controller.container("t1")
    start(driven, SERVING)
    driven.controller.observe(container)
    await looked_again(driven)
    assert driven.reports[-1] is running
    driven.network.listening = Listeners()
    await eventually(lambda: driven.reports[-1] == replace(running, listeners=Listeners()))


@pytest.mark.parametrize("has_check", [False, True])
@pytest.mark.parametrize("event", ["it listens", "the managers release it", "it is stopped"])
async def test_a_held_task_gets_no_connections(
    driven: TaskHarness, monkeypatch: pytest.MonkeyPatch, event: str, has_check: bool
) -> None:
    monkeypatch.setattr(wait_reporter, "FIRST_REPORT_SECONDS", 0.01)
    if has_check:
        check = HealthConfig(("CMD", "curl", "localhost:8000"), interval_seconds=0.01)
        container = replace(driven.accepted.spec.container_spec, healthcheck=check)
        driven.accepted = replace(driven.accepted, spec=replace(driven.accepted.spec, container_spec=container))
    start(driven, LOOPBACK, HELD)
    message = "starting: waiting for it to listen: the task listens on 8000 only on loopback"
    await eventually(lambda: bool(driven.reports) and driven.reports[-1].message == message)
    await looked_again(driven)
    assert (driven.reports[-1].listeners, driven.network.published) == (LOOPBACK, {})
    if event == "it is stopped":
        driven.desire(TaskState.SHUTDOWN)
        assert (await driven.until(TaskState.SHUTDOWN)).listeners == LOOPBACK
        return
    if event == "it listens":
        driven.network.listening = SERVING
    else:
        task = replace(driven.accepted.task, port_wait=replace(HELD, is_held=False))
        driven.controller.assign(replace(driven.accepted, task=task))
    assert (await driven.until(TaskState.RUNNING)).listeners == driven.network.listening
    assert driven.network.published


async def test_a_node_that_cannot_see_listeners_holds_nothing(driven: TaskHarness) -> None:
    start(driven, None, HELD)
    assert (await driven.until(TaskState.RUNNING)).listeners is None


@pytest.mark.parametrize("source", ["sock_diag", "proc"])
def test_the_kernels_sockets_are_sorted_by_who_can_reach_them(source: str) -> None:
    with ExitStack() as stack:

        def listen(host: str) -> int:
            is_ipv6 = ":" in host
            family = socket.AF_INET6 if is_ipv6 else socket.AF_INET
            server = stack.enter_context(socket.create_server((host, 0), family=family, dualstack_ipv6=is_ipv6))
            return int(server.getsockname()[1])

        private = {listen(host) for host in ("127.0.0.1", "127.0.1.1", "::ffff:127.0.0.1")}
        public = {listen(host) for host in ("0.0.0.0", "::")}
        listeners = read_listeners(os.getpid()) if source == "proc" else listeners_of(listening_tcp_sockets())
    assert listeners is not None
    assert private <= set(listeners.loopback_ports)
    assert public <= set(listeners.ports)


def test_a_port_that_is_open_on_loopback_and_elsewhere_is_reachable() -> None:
    loopback6, own = socket.inet_pton(socket.AF_INET6, "::1"), socket.inet_aton("10.0.0.2")
    assert listeners_of([(loopback6, 80), (own, 80), (loopback6, 81)]) == Listeners((80,), (81,))


@on_a_virtual_clock
async def test_a_program_is_noticed_soon_after_it_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listening, "WAIT_SECONDS_MAX", 3.0)
    now = asyncio.get_running_loop().time

    async def is_listening() -> bool:
        return now() >= listens_at

    for start_up_seconds in (0.07, 0.13, 0.25):
        listens_at = now() + start_up_seconds
        await listening.until_listening(is_listening, should_wait=lambda: True)
        assert 0 <= now() - listens_at <= start_up_seconds / 4
