"""A replaced task is stopped once its connections have closed. This process's sockets stand for the container's."""

import os
import socket
from collections.abc import AsyncIterator

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.manager.core.references.proxy_network import PROXY_NETWORK
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.states import TaskState
from pyswarm.worker.agent.tasks import connection_draining, network_request
from pyswarm.worker.agent.tasks.network_request import accepts_connections
from pyswarm.worker.kernel.socket_tables import has_connection

ADDRESS = socket.inet_ntoa((127 << 24 | os.getpid()).to_bytes(4))


@pytest.fixture
async def connection(driven: TaskHarness, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[socket.socket]:
    """Yield the connection for which the task is waiting."""
    monkeypatch.setattr(connection_draining, "_POLL_SECONDS", 0.01)
    monkeypatch.setattr(network_request, "ROUTED_DRAIN_SECONDS_MIN", 0.0)
    task, spec = replace(driven.accepted.task, addresses=(ADDRESS,)), driven.accepted.spec
    driven.accepted = replace(driven.accepted, task=task, spec=replace(spec, networks=(PROXY_NETWORK,)))
    driven.controller = driven.make()
    driven.start()
    await driven.until(TaskState.RUNNING)
    with socket.create_server((ADDRESS, 0)) as server, socket.create_connection(server.getsockname()) as client:
        replaced = replace(task, desired_state=TaskState.SHUTDOWN, drain_connections_until=1)
        driven.controller.assign(replace(driven.accepted, task=replaced))
        await eventually(lambda: driven.network.connection_checks > 2)
        assert (driven.reports[-1].state, driven.network.published) == (TaskState.RUNNING, {})
        yield client


@pytest.mark.parametrize("event", ["closed", "ended by the managers", "unassigned", "machine shutdown"])
async def test_what_ends_the_wait(driven: TaskHarness, connection: socket.socket, event: str) -> None:
    match event:
        case "closed":
            connection.close()
        case "ended by the managers":
            driven.desire(TaskState.SHUTDOWN)
        case "unassigned":
            driven.controller.unassign()
        case "machine shutdown":
            await driven.controller.end()
    assert (await driven.until(TaskState.COMPLETE)).state is TaskState.SHUTDOWN


async def test_a_restarted_agent_does_not_publish_a_waiting_task_again(driven: TaskHarness) -> None:
    running = replace(driven.accepted, status=TaskStatus(TaskState.RUNNING))
    assert accepts_connections(running)
    replaced = replace(running.task, desired_state=TaskState.SHUTDOWN, drain_connections_until=1)
    assert not accepts_connections(replace(running, task=replaced))


def test_a_connection_to_a_dual_stack_listener_counts() -> None:
    with socket.create_server((f"::ffff:{ADDRESS}", 0), family=socket.AF_INET6, dualstack_ipv6=True) as server:
        assert not has_connection(os.getpid(), ADDRESS)
        with socket.create_connection((ADDRESS, server.getsockname()[1])), server.accept()[0]:
            assert has_connection(os.getpid(), ADDRESS)
