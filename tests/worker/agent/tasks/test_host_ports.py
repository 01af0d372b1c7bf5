"""Choosing free ports of the node for host-mode ports without a number."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from lib.fakes.task_harness import TaskHarness
from lib.specs.builders import a_port, a_task
from msgspec.structs import replace

from pyswarm.proto.errors import AlreadyExists, ResourceExhausted
from pyswarm.proto.model.objects import TaskStatus
from pyswarm.proto.model.spec import TaskSpec
from pyswarm.proto.model.states import PublishMode, TaskState
from pyswarm.worker.agent.tasks import host_ports
from pyswarm.worker.agent.tasks.journal import AcceptedTask, Journal
from pyswarm.worker.agent.tasks.network_request import published_ports

LISTENING, IN_MESH = 40000, 40001


async def test_tasks_that_start_together_get_different_free_ports_and_keep_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def check(ports: list[tuple[str, int, int]]) -> None:
        await asyncio.sleep(0)
        if ports[0][1] == LISTENING:
            raise AlreadyExists("in use")

    async def start(task_id: str) -> None:
        accepted = AcceptedTask(a_task(task_id), TaskSpec(), (a_port(0, 80), a_port(0, 81)))
        chosen = await host_ports.choose_host_ports(accepted, context)
        context.journal.write(replace(accepted, status=TaskStatus(host_ports=chosen)))

    monkeypatch.setattr(host_ports, "FREE_PORTS", range(40000, 40006))
    network = SimpleNamespace(check=check, mesh_ports=lambda: [("tcp", IN_MESH)])
    context: Any = SimpleNamespace(journal=Journal(tmp_path), network=network)
    await asyncio.gather(start("a"), start("b"))
    context.journal.close()

    context.journal = Journal(tmp_path)
    numbers = [number for task in context.journal.load() for _, number, _ in published_ports(task)]
    assert sorted(numbers) == [40002, 40003, 40004, 40005]
    with pytest.raises(ResourceExhausted, match="no port from 40000 to 40005 is free on this node for 80/tcp"):
        await start("c")
    context.journal.close()


@pytest.mark.parametrize("binds_at_create", [True, False])
async def test_a_network_that_binds_ports_at_create_gets_their_numbers_when_the_task_joins(
    driven: TaskHarness, monkeypatch: pytest.MonkeyPatch, binds_at_create: bool
) -> None:
    requests, join = [], driven.network.join
    monkeypatch.setattr(driven.network, "join", lambda request: requests.append(request) or join(request))
    driven.network.binds_ports_at_create = binds_at_create
    ingress = replace(a_port(9000, 90), publish_mode=PublishMode.INGRESS)
    driven.accepted = replace(driven.accepted, ports=(a_port(8080, 80), a_port(0, 81), ingress))
    driven.controller = driven.make()
    driven.start()
    (chosen,) = (await driven.until(TaskState.RUNNING)).host_ports
    assert requests[0].host_ports == (("tcp", 8080, 80), ("tcp", chosen, 81))[: 2 if binds_at_create else 1]
