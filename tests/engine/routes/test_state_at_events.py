"""A client that reacts to an event finds the state that the event reports."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.client import EngineClient, EngineResponse
from lib.runtime.own_node import IMAGE, StandaloneNode
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = [pytest.mark.kernel, pytest.mark.long]

NAME = "at-events"
CONTAINER = f"/containers/{NAME}"
ROUNDS = 5


class Reactor(EngineClient):
    """It takes events straight from the runtime, which is sooner than any of Docker's clients gets them."""

    def __init__(self, node: StandaloneNode, folder: Path) -> None:
        super().__init__(node.socket("docker.sock"), folder)
        self.node = node

    def create(self, script: str, host: dict[str, Any] | None = None, **config: Any) -> Awaitable[EngineResponse]:
        body = {"Image": IMAGE, "Cmd": ["sh", "-c", script], "HostConfig": host or {}, **config}
        return self.ask("POST", f"/containers/create?name={NAME}", body)

    def inspect(self) -> Awaitable[EngineResponse]:
        return self.ask("GET", f"{CONTAINER}/json")

    async def at(
        self, action: str, cause: Awaitable[EngineResponse], react: Callable[[], Awaitable[EngineResponse]]
    ) -> EngineResponse:
        async with self.node.stubs() as stubs, asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
            await stubs.runtime.GetVersion(pb.GetVersionRequest())
            events = stubs.runtime.WatchEvents(pb.WatchEventsRequest(since=time.time()))
            group.create_task(_succeeds(cause))
            async for event in events:
                if event.action == action:
                    events.cancel()
                    return await react()
        raise AssertionError(f"no {action} event")


async def _succeeds(cause: Awaitable[EngineResponse]) -> None:
    response = await cause
    assert response.status < 300, response.body


@pytest.fixture
async def engine(own_node: StandaloneNode, tmp_path: Path) -> AsyncIterator[Reactor]:
    client = Reactor(own_node, tmp_path)
    yield client
    await client.ask("DELETE", f"{CONTAINER}?force=1")


@pytest.mark.parametrize(
    ("policy", "code", "states"),
    [
        ("always", 1, {"restarting", "running"}),
        ("on-failure", 1, {"restarting", "running"}),
        ("on-failure", 0, {"exited"}),
    ],
)
async def test_at_die_the_state_says_whether_it_will_restart(engine: Reactor, policy: str, code: int, states: set[str]):
    for _ in range(ROUNDS):
        await engine.create(f"exit {code}", {"RestartPolicy": {"Name": policy}})
        inspected = (await engine.at("die", engine.ask("POST", f"{CONTAINER}/start"), engine.inspect)).json
        assert inspected["State"]["Status"] in states
        assert (inspected["RestartCount"] > 0) == ("restarting" in states)
        await engine.ask("DELETE", f"{CONTAINER}?force=1")


async def test_create_start_update_rename_and_destroy_are_in_effect_at_their_events(engine: Reactor):
    check = {"Test": ["CMD", "sleep", "1000"], "Interval": 3600 * 10**9}
    for _ in range(ROUNDS):
        created = await engine.at("create", engine.create("sleep 1000", Healthcheck=check), engine.inspect)
        assert created.status == 200
        by_id = f"/containers/{created.json['Id']}"
        started = await engine.at("start", engine.ask("POST", f"{CONTAINER}/start"), engine.inspect)
        assert started.json["State"]["Health"]["Status"] == "starting"
        update = engine.ask("POST", f"{CONTAINER}/update", {"RestartPolicy": {"Name": "always"}})
        assert (await engine.at("update", update, engine.inspect)).json["HostConfig"]["RestartPolicy"][
            "Name"
        ] == "always"
        await engine.ask("POST", f"{by_id}/rename?name={NAME}-before")
        renamed = await engine.at("rename", engine.ask("POST", f"{by_id}/rename?name={NAME}"), engine.inspect)
        assert renamed.json["Name"] == f"/{NAME}"
        again = await engine.at("destroy", engine.ask("DELETE", f"{by_id}?force=1"), lambda: engine.create("true"))
        assert again.status == 201
        await engine.ask("DELETE", CONTAINER)


async def test_at_exec_die_the_exit_code_is_known_although_the_client_has_not_read_the_output(engine: Reactor):
    await engine.create("sleep 1000")
    await engine.ask("POST", f"{CONTAINER}/start")
    # The background process holds the output open.
    body = {"Cmd": ["sh", "-c", "sleep 1000 & exit 3"], "AttachStdout": True}
    made = "/exec/" + (await engine.ask("POST", f"{CONTAINER}/exec", body)).json["Id"]
    start = engine.ask("POST", f"{made}/start", {})
    inspected = (await engine.at("exec_die", start, lambda: engine.ask("GET", f"{made}/json"))).json
    assert (inspected["Running"], inspected["ExitCode"]) == (False, 3)
