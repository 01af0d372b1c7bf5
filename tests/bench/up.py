"""Benchmark `pyswarm up` against `docker compose up`: after an edit of one source file, and with nothing changed.

    python tests/bench/up.py [--rounds 7] [--compose 28|29] [--health-check]

Each tool has a lab host, and runs there against the local socket: a cluster of one node, or Debian's dockerd with
BuildKit. Both get the same project, without any setting for either: a Python web service, built from a layer of
dependencies and its source, with a mounted file, and PostgreSQL with a named volume. The web service exits at once on
SIGTERM, so Compose never waits for its kill timeout. A first deploy and a first edit warm the caches.

A client outside the hosts starts a request every 10 ms, each on a new connection and without waiting for earlier ones,
so that a lost SYN does not delay its sight of the new version. The tools take turns, and a ratio is our median time
over Compose's. Prints a table, and as its last line one JSON object. Needs root, and micromamba to install Compose.
"""

import argparse
import asyncio
import json
import os
import shutil
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

sys.path.pop(0)  # this folder, whose peers.py would hide the package `peers`
sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.docker_hosts import SOCKET, WORK, boot_dockerd, inside, lab_with_image
from lib.images.build_host import write_files
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.postgres import DATA, POSTGRES
from peers.docker_api import clients

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import REGISTRY
from pyswarm.worker.kernel.namespaces import NamespaceHandle

EDIT_AIM, UNCHANGED_AIM = 0.7, 1.0
PORT = 8000
REQUEST_INTERVAL_SECONDS = 0.01
REQUEST_TIMEOUT_SECONDS = 2.0
TIMEOUT_SECONDS = 120.0
BUILDX_PLUGIN = Path(clients.__file__).with_name("files") / "buildx.sh"

_PYTHON = Path("/usr/bin/python3").resolve()
PYTHON_IMAGE = ImageRecipe(
    packages=(f"{_PYTHON.name}-minimal", f"lib{_PYTHON.name}-minimal", f"lib{_PYTHON.name}-stdlib")
)

HEALTHCHECK = f"HEALTHCHECK --interval=500ms --start-period=30s CMD nc 127.0.0.1 {PORT} < /dev/null\n"

PROJECT = {
    "compose.yaml": f"""\
services:
  web:
    build: .
    ports: ["{PORT}:{PORT}"]
    volumes: ["./settings.json:/etc/shop/settings.json:ro"]
    depends_on: [db]
  db:
    image: {REGISTRY}/postgres:1
    volumes: ["rows:{DATA}"]
volumes:
  rows:
""",
    # The lab has no package index, so the dependencies are packages of the standard library, copied and compiled.
    "Dockerfile": f"""\
FROM {REGISTRY}/python:1
WORKDIR /app
COPY requirements.txt .
RUN mkdir /deps && cd /usr/lib/{_PYTHON.name} && cp -r $(cat /app/requirements.txt) /deps \\
    && {_PYTHON} -m compileall -q /deps .
ENV PYTHONPATH=/deps
COPY src/ .
CMD ["{_PYTHON}", "app.py"]
""",
    "requirements.txt": "email\nhtml\nhttp\njson\n",
    "settings.json": json.dumps({"port": PORT}),
    "src/version.py": "VERSION = 0\n",
    "src/app.py": """\
import json, signal, socketserver, threading
from http.server import BaseHTTPRequestHandler

from version import VERSION

class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(str(VERSION).encode())

class Server(socketserver.ThreadingTCPServer):
    request_queue_size = 128

with open("/etc/shop/settings.json") as file:
    settings = json.load(file)
with Server(("", settings["port"]), Handler) as server:
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
    server.serve_forever(poll_interval=0.01)
""",
}


@dataclass(frozen=True)
class Tool:
    """`up` is the command without its flags, and `build_flags` make it deploy edited sources."""

    name: str
    host: LabHost
    up: Sequence[str]
    build_flags: Sequence[str] = ()

    @property
    def folder(self) -> Path:
        return self.host.state / "shop"

    def run(self, *flags: str) -> float:
        """Return the seconds until the command returned."""
        began = time.monotonic()
        self.host.run("env", "-C", str(self.folder), *self.up, *flags, timeout_seconds=TIMEOUT_SECONDS)
        return time.monotonic() - began

    def server_pids(self) -> list[str]:
        """Return the pids of the web server and of PostgreSQL."""
        return [self.host.run("pgrep", "--oldest", "--full", name).stdout for name in ("app.py$", "^postgres -c")]


class Response(NamedTuple):
    """`version` is None if the request failed. The times are monotonic."""

    version: int | None
    sent_at: float
    ended_at: float


class Edit(NamedTuple):
    answer_seconds: float
    return_seconds: float
    slowest_request_seconds: float
    requests: int
    failed_requests: int


class Client:
    """Sends requests to one host from the lab's switch."""

    def __init__(self, lab: Lab, host: LabHost) -> None:
        self._lab = lab
        self._address = host.address
        self._is_stopped = False
        self.responses: list[Response] = []

    @contextmanager
    def requesting(self) -> Iterator[None]:
        assert self._lab.switch.process is not None
        namespace = NamespaceHandle(Path(f"/proc/{self._lab.switch.process.pid}/ns/net"))
        with closing(namespace), ThreadPoolExecutor(1) as pool:
            requests = pool.submit(namespace.run, lambda: asyncio.run(self._send_requests()))
            try:
                yield
            finally:
                self._is_stopped = True
                requests.result()

    def wait_for(self, version: int) -> float:
        """Return the time of the first response from this version."""

        def times() -> list[float]:
            return [response.ended_at for response in self.responses if response.version == version]

        self._lab.wait_until(lambda: bool(times()), f"version {version} to answer", timeout_seconds=TIMEOUT_SECONDS)
        return min(times())

    async def _send_requests(self) -> None:
        async with asyncio.TaskGroup() as group:
            while not self._is_stopped:
                group.create_task(self._request())
                await asyncio.sleep(REQUEST_INTERVAL_SECONDS)

    async def _request(self) -> None:
        sent_at = time.monotonic()
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_SECONDS):
                reader, writer = await asyncio.open_connection(self._address, PORT)
                with closing(writer):
                    writer.write(b"GET / HTTP/1.0\r\n\r\n")
                    body = (await reader.read()).partition(b"\r\n\r\n")[2]
        except OSError:  # includes TimeoutError
            body = b""
        self.responses.append(Response(int(body) if body else None, sent_at, time.monotonic()))


def boot_pyswarm(lab: Lab, name: str) -> Tool:
    host = lab.boot(name)
    lab.wait_until(
        lambda: host.run("pyswarm", "info", check=False).returncode == 0, "pyswarmd", timeout_seconds=TIMEOUT_SECONDS
    )
    host.run("pyswarm", "init", "--advertise-addr", host.address)
    return Tool("pyswarm", host, (f"XDG_CACHE_HOME={host.state}/cache", "pyswarm", "up"))


def boot_compose(lab: Lab, name: str, docker: Path) -> Tool:
    host = boot_dockerd(lab, name)
    plugins = inside(host, WORK / "config/cli-plugins")
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(docker.with_name("docker-compose"))
    Path(shutil.copy(BUILDX_PLUGIN, plugins / "docker-buildx")).chmod(0o755)
    path = f"PATH={docker.parent}:{host.environment()['PATH']}"
    variables = (f"DOCKER_HOST=unix://{SOCKET}", f"DOCKER_CONFIG={WORK}/config", f"XDG_RUNTIME_DIR={WORK}")
    command = (path, *variables, "DOCKER_BUILDKIT=1", "docker")
    # BuildKit then asks no registry about the base image.
    host.run("env", *command, "pull", f"{REGISTRY}/python:1")
    return Tool("compose", host, (*command, "compose", "up", "-d"), ("--build",))


def deploy(lab: Lab, tool: Tool, *, has_health_check: bool) -> None:
    write_files(tool.folder, PROJECT | {"Dockerfile": PROJECT["Dockerfile"] + HEALTHCHECK * has_health_check})
    tool.run(*tool.build_flags)
    client = Client(lab, tool.host)
    with client.requesting():
        client.wait_for(0)


def edit(lab: Lab, tool: Tool, version: int) -> Edit:
    """Requests are counted until the command has returned and the new version answers."""
    os.sync()  # no tool should wait for the other's dirty pages
    client = Client(lab, tool.host)
    with client.requesting():
        client.wait_for(version - 1)
        edited_at = time.monotonic()
        (tool.folder / "src/version.py").write_text(f"VERSION = {version}\n")
        return_seconds = tool.run(*tool.build_flags)
        answered_at = client.wait_for(version)
    responses = client.responses
    slowest = max(response.ended_at - response.sent_at for response in responses)
    failures = sum(response.version is None for response in responses)
    return Edit(answered_at - edited_at, return_seconds, slowest, len(responses), failures)


def in_turn(items: Sequence[Tool], number: int) -> Sequence[Tool]:
    return items if number % 2 else items[::-1]


def measure_edits(lab: Lab, ours: Tool, compose: Tool, rounds: int) -> dict[str, float]:
    edits = defaultdict[str, list[Edit]](list)
    for version in range(1, rounds + 2):
        for tool in in_turn((ours, compose), version):
            edits[tool.name].append(edit(lab, tool, version))
    print(f"{'one file edited':<34}{'answers, s':>11}{'returns, s':>12}{'slowest request, s':>20}  failed requests")
    answers, returns, failures = {}, {}, {}
    for name, (_, *counted) in edits.items():
        answers[name] = statistics.median(each.answer_seconds for each in counted)
        returns[name] = statistics.median(each.return_seconds for each in counted)
        failures[name] = sum(each.failed_requests for each in counted)
        slowest = max(each.slowest_request_seconds for each in counted)
        failed = f"{failures[name]} of {sum(each.requests for each in counted)}"
        print(f"{name:<34}{answers[name]:>11.3f}{returns[name]:>12.3f}{slowest:>20.3f}  {failed}")
    ratio, return_ratio = (medians[ours.name] / medians[compose.name] for medians in (answers, returns))
    verdict = "meets" if ratio <= EDIT_AIM and not failures[ours.name] else "misses"
    print(f"{'ratio':<34}{ratio:>11.2f}{return_ratio:>12.2f}  {verdict} the aim of {EDIT_AIM:g} with no failed request")
    return {
        "edit_answers_vs_compose": round(ratio, 2),
        "edit_returns_vs_compose": round(return_ratio, 2),
        "edit_failed_requests": failures[ours.name],
        "edit_failed_requests_of_compose": failures[compose.name],
    }


def measure_unchanged(ours: Tool, compose: Tool, rounds: int) -> dict[str, float]:
    commands = [
        ("pyswarm up", ours, ()),
        ("docker compose up -d", compose, ()),
        ("docker compose up --build -d", compose, compose.build_flags),
    ]
    seconds, restarts = defaultdict[str, list[float]](list), defaultdict[str, int](int)
    for number in range(rounds):
        for name, tool, flags in commands if number % 2 else commands[::-1]:
            pids = tool.server_pids()
            seconds[name].append(tool.run(*flags))
            restarts[name] += tool.server_pids() != pids
    own, plain, with_build = medians = [statistics.median(seconds[name]) for name, *_ in commands]
    print(f"\n{'nothing changed':<34}{'returns, s':>11}{'restarts':>12}{'ratio':>8}")
    for (name, tool, _), median in zip(commands, medians, strict=True):
        verdict = "meets" if own / median <= UNCHANGED_AIM and not restarts["pyswarm up"] else "misses"
        ratio = "" if tool is ours else f"{own / median:>8.2f}  {verdict} the aim of {UNCHANGED_AIM:g}"
        print(f"{name:<34}{median:>11.3f}{restarts[name]:>12}{ratio}")
    return {
        "unchanged_vs_compose": round(own / plain, 2),
        "unchanged_vs_compose_build": round(own / with_build, 2),
        "unchanged_restarts": restarts["pyswarm up"],
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="edits; unchanged runs are three times as many (7)")
    parser.add_argument("--compose", choices=("28", "29"), default="29", help="the generation of Docker's clients (29)")
    parser.add_argument("--health-check", action="store_true", help="give the web service's image a HEALTHCHECK")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if os.geteuid() != 0:
        raise SystemExit("up: needs root: the lab makes namespaces, mounts and cgroups")
    if options.compose not in clients.install():
        raise SystemExit("up: needs micromamba, which installs Compose and buildx from conda-forge")
    with lab_with_image(hosts=2) as lab:
        push_to_lab(lab, debian_image(PYTHON_IMAGE), "python:1")
        push_to_lab(lab, debian_image(POSTGRES), "postgres:1")
        tools = boot_pyswarm(lab, "m1"), boot_compose(lab, "m2", clients.PROGRAMS[options.compose])
        for tool in tools:
            deploy(lab, tool, has_health_check=options.health_check)
        figures = measure_edits(lab, *tools, options.rounds) | measure_unchanged(*tools, 3 * options.rounds)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
