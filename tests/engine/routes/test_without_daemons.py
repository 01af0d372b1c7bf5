"""Routes against a fake runtime, without a worker."""

import base64
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.client import EngineClient, running_engine

from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.engine.node import Node
from pyswarm.proto.errors import NotFound, PermissionDenied
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb

OWN = pb.Container(id="a" * 64, state=pb.CONTAINER_RUNNING, config=pb.ContainerConfig(restartable=True, name="own"))
TASK = pb.Container(
    id="t" * 25,
    state=pb.CONTAINER_RUNNING,
    config=pb.ContainerConfig(labels={"pyswarm.task": "t" * 25, "pyswarm.task.name": "web.1.t"}),
)


class FakeRuntime:
    async def GetContainer(self, request: pb.ContainerId) -> pb.Container:
        if request.id != OWN.id:
            raise NotFound("no such container")
        return OWN

    async def ListContainers(self, _: object) -> pb.ListContainersResponse:
        return pb.ListContainersResponse(containers=[OWN, TASK])

    async def WatchEvents(self, _: object) -> AsyncIterator[pb.ContainerEvent]:
        yield pb.ContainerEvent(action="die", id=OWN.id, attributes={"exitCode": "3"})
        yield pb.ContainerEvent(action="die", id=TASK.id, attributes={"exitCode": "4"})
        yield pb.ContainerEvent(action="destroy", id=TASK.id)

    async def CheckLogin(self, request: pb.CheckLoginRequest, **_: Any) -> None:
        if (request.registry, base64.b64decode(request.login)) != ("docker.io", b"ann:right"):
            raise PermissionDenied("the registry does not take it")


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[EngineClient]:
    node = Node(NodePaths(tmp_path))
    node.runtime = FakeRuntime()
    async with running_engine(node.paths, node=node) as running:
        yield running


@pytest.mark.parametrize("name", ["web.1.t", "ttt", shown_id(TASK.id), shown_id(TASK.id)[:12]])
async def test_a_task_is_waited_for_by_its_name_and_either_id(engine: EngineClient, name: str) -> None:
    heard = await engine.ask("POST", f"/containers/{name}/wait?condition=removed")
    assert heard.json == {"Error": None, "StatusCode": 4}


async def test_a_wait_works_without_the_worker_and_reports_when_it_cannot(engine: EngineClient) -> None:
    assert (await engine.ask("POST", "/containers/own/wait")).json == {"Error": None, "StatusCode": 3}
    unfinished = (await engine.ask("POST", f"/containers/{OWN.id}/wait?condition=removed")).json
    assert (unfinished["StatusCode"], "runtime stopped" in unfinished["Error"]["Message"]) == (125, True)


@pytest.mark.parametrize(("password", "status"), [("right", 200), ("wrong", 401), ("", 400)])
async def test_a_login_is_checked_at_the_registry(engine: EngineClient, password: str, status: int) -> None:
    sent = {"username": "ann", "password": password, "serveraddress": "https://index.docker.io/v1/"}
    assert (await engine.ask("POST", "/auth", sent)).status == status


async def test_the_version_needs_no_daemon(engine: EngineClient) -> None:
    version = (await engine.ask("GET", "/version")).json
    assert (version["ApiVersion"], version["MinAPIVersion"], version["Components"][0]["Name"]) == (
        "1.52",
        "1.24",
        "Engine",
    )
