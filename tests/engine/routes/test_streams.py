"""A container's streams on a real node: through its own engine, and through one in front of it over TLS."""

import asyncio
import base64
import json
import os
import subprocess
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from lib.docker_api.client import EngineClient, running_engine
from lib.docker_api.raw_client import RawClient, docker_files, node_of, over_tls
from lib.pki.cluster_ca import ClusterCA
from lib.runtime.own_node import IMAGE, StandaloneNode
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.docker_api.frames import frame
from pyswarm.engine import routes
from pyswarm.engine.http.router import Router
from pyswarm.engine.node import Node
from pyswarm.proto.paths import NodePaths

pytestmark = [pytest.mark.kernel, pytest.mark.long]

ALL = "stream=1&stdin=1&stdout=1&stderr=1"


class Engine(EngineClient):
    def __init__(self, *place: Path) -> None:
        super().__init__(*place)
        self.made: list[str] = []
        self.clients: list[RawClient] = []

    async def create(self, script: str, **config: Any) -> str:
        body = {"Image": IMAGE, "Cmd": ["sh", "-c", script], "HostConfig": {"NetworkMode": "none"}, **config}
        self.made.append((await self.ask("POST", "/containers/create", body)).json["Id"])
        return f"/containers/{self.made[-1]}"

    async def run(self, script: str, **config: Any) -> str:
        container = await self.create(script, **config)
        assert (await self.ask("POST", f"{container}/start")).status == 204
        return container

    async def hijack(self, line: str, body: str = "", headers: str = "Upgrade: tcp", early: bytes = b"") -> RawClient:
        self.clients.append(client := await RawClient.to(self.socket))
        client.send(
            f"{line} HTTP/1.1\r\nHost: d\r\n{headers}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode() + early
        )
        assert (await client.until(b"\r\n\r\n")).startswith(b"HTTP/1.1 101 ")
        return client

    async def exec(self, container: str, script: str, **config: Any) -> str:
        body = {"Cmd": ["sh", "-c", script], "AttachStdout": True, "AttachStderr": True, **config}
        return "/exec/" + (await self.ask("POST", f"{container}/exec", body)).json["Id"]

    async def exit_code(self, made: str) -> int:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while (inspected := (await self.ask("GET", f"{made}/json")).json)["Running"]:
                pass
        return inspected["ExitCode"]


class NearNode(Node):
    """For an engine in this process, in front of a real node's daemons."""

    def __init__(self, paths: NodePaths, own_node: StandaloneNode) -> None:
        self._own_node = own_node
        super().__init__(paths)

    def channel(self, socket: Path) -> Any:
        return super().channel(self._own_node.socket(socket.name))


@pytest.fixture
async def engine(own_node: StandaloneNode, tmp_path: Path) -> AsyncIterator[Engine]:
    engine = Engine(own_node.socket("docker.sock"), tmp_path)
    yield engine
    for client in engine.clients:
        client.close()
    for made in engine.made:
        await engine.ask("DELETE", f"/containers/{made}?force=1")


async def test_attaching_and_waiting_before_the_start_misses_nothing(engine: Engine) -> None:
    container = await engine.create("cat; printf err >&2; exit 7", OpenStdin=True, StdinOnce=True)
    client = await engine.hijack(f"POST {container}/attach?{ALL}", "{}", early=b"early")
    client.half_close()
    async with engine.asking("POST", f"{container}/wait?condition=next-exit") as (_, result):
        await engine.ask("POST", f"{container}/start")
        assert await client.until() in (frame(1, b"early") + frame(2, b"err"), frame(2, b"err") + frame(1, b"early"))
        assert json.loads(await anext(result)) == {"Error": None, "StatusCode": 7}
    assert (await engine.ask("GET", f"{container}/logs?stderr=1&follow=1")).body == frame(2, b"err")


AUTO_REMOVE = {"NetworkMode": "none", "AutoRemove": True}


async def until_removal_is_pending(engine: Engine, container: str) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while (await engine.ask("GET", f"{container}/json")).json["State"]["Status"] != "removing":
            pass


async def test_calls_right_after_the_exit_still_find_an_auto_removed_container(engine: Engine) -> None:
    container = await engine.run("echo out; exit 7", HostConfig=AUTO_REMOVE)
    await until_removal_is_pending(engine, container)
    assert (await engine.ask("GET", f"{container}/logs?stdout=1&follow=1")).body == frame(1, b"out\n")
    client = await engine.hijack(f"POST {container}/attach?{ALL}&logs=1")
    for condition in ("", "removed", "next-exit"):
        result = await engine.ask("POST", f"{container}/wait?condition={condition}")
        assert json.loads(result.body) == {"Error": None, "StatusCode": 7}
        assert (await engine.ask("GET", f"{container}/json")).status == 404
    assert await client.until() == frame(1, b"out\n")


async def test_a_pending_automatic_removal_yields_the_name_or_happens_by_itself(engine: Engine) -> None:
    body = {"Image": IMAGE, "Cmd": ["true"], "HostConfig": AUTO_REMOVE}
    for _ in range(2):
        assert (await engine.ask("POST", "/containers/create?name=brief", body)).status == 201
        await engine.ask("POST", "/containers/brief/start")
        await until_removal_is_pending(engine, "/containers/brief")
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while (await engine.ask("GET", "/containers/brief/json")).status != 404:
            pass
    assert (await engine.ask("POST", "/containers/brief/wait")).status == 404


async def test_a_stop_removes_at_once_and_only_automatic_removals_are_remembered(engine: Engine) -> None:
    stopped, removed = await engine.run("sleep 600", HostConfig=AUTO_REMOVE), await engine.run("sleep 600")
    await engine.ask("POST", f"{stopped}/stop?t=0")
    await engine.ask("DELETE", f"{removed}?force=1")
    assert (await engine.ask("GET", f"{stopped}/json")).status == 404
    assert json.loads((await engine.ask("POST", f"{stopped}/wait")).body)["StatusCode"] == 137
    assert (await engine.ask("POST", f"{removed}/wait")).status == 404


@pytest.mark.parametrize("tty", [False, True])
async def test_each_line_of_a_log_is_an_http_chunk(engine: Engine, tty: bool) -> None:
    """rsyslog's imdocker reads the first frame of each chunk, and drops the others."""
    container = await engine.run("printf 'a\\nb\\nc\\n'", Tty=tty)
    await engine.ask("POST", f"{container}/wait")
    async with engine.asking("GET", f"{container}/logs?stdout=1") as (_, chunks):
        received = [chunk async for chunk in chunks]
    assert received == [line + b"\r\n" if tty else frame(1, line + b"\n") for line in (b"a", b"b", b"c")]


async def test_each_past_event_is_an_http_chunk(engine: Engine) -> None:
    container = await engine.run("true")
    await engine.ask("POST", f"{container}/wait")
    async with engine.asking("GET", f"/events?since=0&until={time.time()}") as (_, chunks):
        assert {"create", "start"} <= {json.loads(chunk)["Action"] async for chunk in chunks}


async def test_logs_precede_live_output_and_the_detach_keys_detach(engine: Engine) -> None:
    container = await engine.run("echo past; while read x; do stty size; done", Tty=True, OpenStdin=True)
    async with engine.asking("GET", f"{container}/logs?stdout=1&follow=1") as (_, lines):
        output = b""
        while not output.endswith(b"\n"):  # a terminal may hand on a line and its end apart
            output += await anext(lines)
        assert output == b"past\r\n"
    client = await engine.hijack(f"POST {container}/attach?{ALL}&logs=1&detachKeys=ctrl-a,b")
    assert (await engine.ask("POST", f"{container}/resize?h=11&w=22")).status == 200
    client.send(b"\n\x01")
    assert await client.until(b"22\r\n") == b"past\r\n\r\n11 22\r\n"
    client.send(b"b")
    assert await client.until() == b""
    assert (await engine.ask("GET", f"{container}/json")).json["State"]["Running"]


async def test_a_websocket_carries_input_and_output(engine: Engine) -> None:
    container = await engine.run("head -n 1", OpenStdin=True)
    client = await engine.hijack(
        f"GET {container}/attach/ws?{ALL}", headers="Upgrade: websocket\r\nSec-WebSocket-Key: a"
    )
    client.send(b"\x81\x83\0\0\0\0hi\n")
    assert await client.until() == b"\x82\x03hi\n" + b"\x88\x02\x03\xe8"


async def test_an_exec_runs_once_and_its_exit_code_is_kept_with_or_without_a_client(engine: Engine) -> None:
    container = await engine.run("sleep 600")
    heard = await engine.exec(container, "cat; exit 3", AttachStdin=True)
    assert (await engine.ask("GET", f"{container}/json")).json["ExecIDs"] == [heard.removeprefix("/exec/")]
    client = await engine.hijack(f"POST {heard}/start", "{}", early=b"in")
    client.half_close()
    assert await client.until() == frame(1, b"in")
    assert (await engine.ask("GET", f"{heard}/json")).json["ExitCode"] == 3
    assert b"has already run" in await (await engine.hijack(f"POST {heard}/start", "{}")).until()
    assert "has already run" in (await engine.ask("POST", f"{heard}/start", {"Detach": True})).message

    detached, left = (
        await engine.exec(container, "exit 4"),
        await engine.exec(container, "cat; seq 99999; exit 5", AttachStdin=True),
    )
    assert (await engine.ask("POST", f"{detached}/start", {"Detach": True})).status == 200
    (await engine.hijack(f"POST {left}/start")).close()
    assert [await engine.exit_code(detached), await engine.exit_code(left)] == [4, 5]


async def test_an_execs_terminal_can_be_sized_before_and_after_its_start(engine: Engine) -> None:
    made = await engine.exec(await engine.run("sleep 600"), "stty size; read x; stty size", Tty=True, AttachStdin=True)
    await engine.ask("POST", f"{made}/resize?h=5&w=6")
    client = await engine.hijack(f"POST {made}/start", '{"Tty":true}')
    assert await client.until(b"\n") == b"5 6\r\n"
    await engine.ask("POST", f"{made}/resize?h=7&w=8")
    client.send(b"\n")
    assert await client.until() == b"\r\n7 8\r\n"


async def test_errors_have_dockers_status_and_message(engine: Engine) -> None:
    container = await engine.create("true")
    table = [
        ("POST", f"{container}/exec", {"Cmd": ["ls"]}, 409, "is not running"),
        ("POST", f"{container}/exec", {}, 400, "No exec command specified"),
        ("GET", f"{container}/top", None, 409, "is not running"),
        ("GET", f"{container}/logs", None, 400, "at least one stream"),
        ("POST", f"{container}/wait?condition=x", None, 400, "invalid condition"),
        ("POST", f"{container}/attach?detachKeys=xx", None, 400, "invalid detach keys"),
        ("POST", f"{container}/resize?h=-1&w=1", None, 400, "invalid terminal size"),
        ("GET", f"{container}/archive?path=/x", None, 404, "Could not find the file /x in container"),
        ("PUT", f"{container}/archive?path=/etc/passwd", b"", 400, "not a directory"),
        ("PUT", f"{container}/archive?path=/etc", b"no tar" * 999, 400, ""),
        ("GET", f"{container}/checkpoints", None, 501, "not supported"),
        ("POST", "/containers/nobody/attach", None, 404, "No such container: nobody"),
        ("GET", "/exec/x/json", None, 404, "No such exec instance: x"),
        ("GET", "/plugins/x/json", None, 404, 'plugin "x" not found'),
        ("GET", "/events?since=2&until=1", None, 400, "cannot be after"),
    ]
    for method, target, body, status, words in table:
        heard = await engine.ask(method, target, body)
        assert (heard.status, words in heard.message) == (status, True), (target, heard.message)


async def test_files_are_copied_from_and_to_a_stopped_container(engine: Engine) -> None:
    container = await engine.create("cat /tmp/passwd")
    read = await engine.ask("GET", f"{container}/archive?path=/etc/passwd")
    assert (await engine.ask("PUT", f"{container}/archive?path=/tmp", read.body)).status == 200
    stats = [
        each.headers["x-docker-container-path-stat"]
        for each in (read, await engine.ask("HEAD", f"{container}/archive?path=/tmp/passwd"))
    ]
    assert [json.loads(base64.b64decode(each))["name"] for each in stats] == ["passwd", "passwd"]
    assert b"tmp/passwd" in (await engine.ask("GET", f"{container}/export")).body


async def test_events_are_streamed_live_and_replayed(engine: Engine) -> None:
    filters = 'filters={"label":["heard"],"event":["create","die"]}'
    async with engine.asking("GET", f"/events?{filters}") as (_, lines):
        await engine.run("exit 2", Labels={"heard": ""})
        live = [json.loads(await anext(lines)) for _ in range(2)]
    assert [(each["status"], each["Actor"]["Attributes"].get("exitCode")) for each in live] == [
        ("create", None),
        ("die", "2"),
    ]
    assert (await engine.ask("GET", f"/events?until={live[1]['timeNano'] / 1e9 + 1e-4}&{filters}")).lines == live


async def test_an_event_during_the_import_of_the_route_is_streamed(own_node: StandaloneNode, tmp_path: Path) -> None:
    class SlowRouter(Router):
        def find(self, method: str, path: str) -> Any:
            own_node.pyswarm("run", "--rm", "--network=none", "--name=meanwhile", IMAGE, "true")
            return super().find(method, path)

    paths, router = NodePaths(tmp_path), SlowRouter(routes.MODULES, routes.__name__)
    async with (
        running_engine(paths, node=NearNode(paths, own_node), router=router) as client,
        client.asking("GET", '/events?filters={"event":["die"]}') as (_, lines),
    ):
        own_node.pyswarm("run", "--rm", "--network=none", "--name=afterwards", IMAGE, "true")
        assert json.loads(await anext(lines))["Actor"]["Attributes"]["name"] == "meanwhile"


async def test_the_node_reports_its_info_and_usage(engine: Engine) -> None:
    container = await engine.run("exec sleep 600")
    info, used = (await engine.ask("GET", "/info")).json, (await engine.ask("GET", "/system/df")).json
    assert (info["ContainersRunning"] >= 1, info["Swarm"]["LocalNodeState"]) == (True, "inactive")
    assert (used["LayersSize"] > 0, engine.made[0] in [each["Id"] for each in used["Containers"]]) == (True, True)
    assert (await engine.ask("GET", f"{container}/stats?stream=0&one-shot=1")).json["pids_stats"]["current"] == 1
    assert len((await engine.ask("GET", f"{container}/top")).json["Processes"]) == 1


async def test_docker_run_has_all_its_output_over_tls(own_node: StandaloneNode, tmp_path: Path) -> None:
    ca, sent = ClusterCA(), os.urandom(1 << 20)
    paths = node_of(ca, tmp_path)

    async with over_tls(paths, node=NearNode(paths, own_node)) as port:
        environment = {
            "PATH": os.environ["PATH"],
            "DOCKER_HOST": f"tcp://127.0.0.1:{port}",
            "DOCKER_TLS_VERIFY": "1",
            "DOCKER_CONFIG": str(docker_files(ca, tmp_path / "client")),
        }
        done = await asyncio.to_thread(
            subprocess.run,
            ["docker", "run", "--rm", "-i", "--network=none", IMAGE, "sh", "-c", "cat; echo end; exit 3"],
            env=environment,
            input=sent,
            capture_output=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
    assert (done.returncode, done.stderr, done.stdout == sent + b"end\n") == (3, b"", True)
