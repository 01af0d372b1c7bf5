"""The clients of the benchmark of interfaces. Each does the least that a user's program or browser has to do."""

import gc
import http.client
import json
import multiprocessing
import os
import socket
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, closing, contextmanager, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import aiohttp
import msgspec
from lib.monitoring.dashboard import Dashboard, dashboard

import pyswarm
from pyswarm.cli.api.loop_thread import Call
from pyswarm.cli.main import cli
from pyswarm.proto.paths import NodePaths

T = TypeVar("T")
_Tab = aiohttp.ClientWebSocketResponse

TIMEOUT_SECONDS = 300.0
_PLACEHOLDERS = ('class="loading"', '<span class="muted">…</span>')


@dataclass(frozen=True)
class Clients:
    command: "Command"
    python: pyswarm.Client
    docker: "DockerApi"
    dashboard: "DashboardClient"

    def start_times(self) -> dict[str, float]:
        """Return the ms until a new client has made one trivial call, or a new dashboard has printed its link."""
        started = time.monotonic()
        spawn(sys.executable, "-c", "import pyswarm; pyswarm.connect().info()")
        python_started = time.monotonic()
        spawn("docker", "--host", self.docker.host, "version")
        docker_started = time.monotonic()
        with redirect_stdout(sys.stderr), dashboard("dashboard"):
            dashboard_started = time.monotonic()
        return {
            "python": 1000 * (python_started - started),
            "docker": 1000 * (docker_started - python_started),
            "dashboard": 1000 * (dashboard_started - docker_started),
        }


@contextmanager
def open_clients(folder: Path) -> Iterator[Clients]:
    with ExitStack() as stack:
        stack.enter_context(redirect_stdout(sys.stderr))
        # The launcher sets the same threshold.
        process = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), gc.set_threshold, (100_000,))
        yield Clients(
            Command(stack.enter_context(process), folder / "output"),
            stack.enter_context(pyswarm.connect()),
            DockerApi(NodePaths(Path(os.environ["PYSWARM_ROOT"])).docker_socket),
            DashboardClient(stack.enter_context(dashboard("dashboard"))),
        )


def spawn(*words: str, may_fail: bool = False) -> bytes:
    """Run a program, and return all its output."""
    done = subprocess.run(words, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=TIMEOUT_SECONDS, check=False)
    assert may_fail or done.returncode == 0, f"{words}: {done.stdout[-2000:]!r}"
    return done.stdout


class Command:
    """Runs `pyswarm` commands in one process, so that only the first run of each imports its modules."""

    def __init__(self, process: ProcessPoolExecutor, output: Path) -> None:
        self._process = process
        self._output = output

    def run(self, *words: str, may_fail: bool = False) -> Path:
        """Return the file that has all its output."""
        status = self._process.submit(_run_command, words, self._output).result(TIMEOUT_SECONDS)
        assert may_fail or status == 0, f"{words}: {self._output.read_bytes()[-2000:]!r}"
        return self._output


def _run_command(words: tuple[str, ...], output: Path) -> object:
    with output.open("wb") as file:
        os.dup2(file.fileno(), sys.stdout.fileno())
        os.dup2(file.fileno(), sys.stderr.fileno())
    try:
        cli(words, prog_name="pyswarm")
    except SystemExit as request:
        return request.code
    finally:
        sys.stdout.flush()


class DockerApi:
    """Responses are decoded as JSON, but the frames of streams are left as they are."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.host = f"unix://{path}"
        self.read("/_ping")  # the first connection starts the engine

    def read(self, target: str, body: object = None) -> bytes:
        """GET the target, or POST a body to it."""
        with closing(http.client.HTTPConnection("docker")) as connection:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(TIMEOUT_SECONDS)
            connection.sock.connect(str(self._path))
            if body is None:
                connection.request("GET", target, headers={"User-Agent": "Docker-Client/28"})
            else:
                connection.request("POST", target, json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            data = response.read()
        assert response.status < 300, f"{target}: {data!r}"
        return data

    def call(self, target: str, body: object = None) -> Any:
        return msgspec.json.decode(self.read(target, body))


class DashboardClient:
    """Sends what static/dashboard.js sends. Each method opens a tab of its own, so it finds no query cached."""

    def __init__(self, server: Dashboard) -> None:
        self._server = server
        self._token = Call(self._sign_in).result()

    def pages(self, url: str, *, rows: int = 0) -> str:
        """Return the HTML of a page once all of it has loaded, and that of the next pages of its list.

        A list that fills gradually has loaded when it has `rows`.
        """

        async def read(tab: _Tab) -> str:
            pages = [await _page(tab, url, rows)]
            while ">Next</a>" in pages[-1]:
                pages.append(await _page(tab, f"{url}{'&' if '?' in url else '?'}page={len(pages) + 1}"))
            return "".join(pages)

        return self._in_tab(read)

    def logs(self, service_id: str, *, lines: int, text: str = "") -> list[Any]:
        """Return the first lines that the tab Logs gets."""

        async def read(tab: _Tab) -> list[Any]:
            await tab.send_json({"type": "logs", "target": f"service:{service_id}", "text": text})
            received: list[Any] = []
            while len(received) < lines:
                update = await _receive(tab)
                assert not update["status"], update
                received += update["lines"]
            return received

        return self._in_tab(read)

    def plan(self, name: str, target_id: str, number: int, *, confirms: bool = False) -> Any:
        """Return what an action's dialog shows, or its result."""

        async def ask(tab: _Tab) -> Any:
            await tab.send_json({"type": "plan", "id": 1, "name": name, "target_id": target_id, "number": number})
            answer = await _receive(tab)
            if confirms:
                await tab.send_json({"type": "act", "id": 1})
                answer = await _receive(tab)
            return answer

        return self._in_tab(ask)

    def _in_tab(self, action: Callable[[_Tab], Awaitable[T]]) -> T:
        async def run() -> T:
            async with self._session() as session, session.ws_connect("/socket", max_msg_size=0) as tab:
                await tab.send_str(self._token)
                return await action(tab)

        return Call(run).result()

    async def _sign_in(self) -> str:
        async with self._session() as session, session.post("/session", data=self._server.new_key()) as response:
            return await response.text()

    def _session(self) -> aiohttp.ClientSession:
        return aiohttp.ClientSession(self._server.origin, headers={"Origin": self._server.origin})


async def _page(tab: _Tab, url: str, rows: int = 0) -> str:
    """Return the fragments that differ from those of the tab's previous page."""
    await tab.send_json({"type": "navigate", "url": url})
    fragments: dict[str, str] = {}
    html = ""
    while not html or html.count(" data-row") < rows or any(mark in html for mark in _PLACEHOLDERS):
        update = await _receive(tab)
        if update["url"] == url:
            fragments |= update["fragments"]
            html = "".join(fragments.values())
    return html


async def _receive(tab: _Tab) -> Any:
    return await tab.receive_json(loads=msgspec.json.decode, timeout=TIMEOUT_SECONDS)
