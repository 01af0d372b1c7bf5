"""Benchmark `pyswarm up` against `docker compose up`: after an edit, with nothing changed, and with a new tag.

    python tests/bench/up.py [--rounds 7] [--compose 28|29] [--health-check] [--download-seconds 60]
                             [--cases built,read-only,writable,large,worker,worker-checked,tag]

Each tool has a lab host, and runs there against the local socket: a cluster of one node, or Debian 13's dockerd with
BuildKit. Both get the same project, without any setting for either: a Python web service, built from a layer of
dependencies and its source, with a mounted file, and PostgreSQL with a named volume. The web service exits at once on
SIGTERM, so Compose never waits for its kill timeout. A first deploy and a first edit warm the caches.

In the case `built` the source is copied into the image, and Compose needs `up --build -d`. The next three mount it:
read-only, writable, or writable among 10,000 files. The program does not reload its code, and `docker compose up -d`
would leave it running. So Compose is timed with both commands that make the edit live: `restart web`, its quickest, and
`up -d --force-recreate web`. `pyswarm up` needs no flag. It stops a service with a writable folder first, as Compose
does, so only in the first two cases may none of its requests fail.

The cases `worker` and `worker-checked` add a queue worker, built from the same source, which listens on no port. They
time an edit until the prompt returns, beside `docker compose up --build --wait`. In the second, the file gives all
three services a health check, and the other two wait for the database's.

In the case `tag` the project is PostgreSQL alone, and its tag changes to an image that the throttled registry takes a
minute to send. A request is a query. The outage is the longest time between two answers, in at most three rounds.

A client outside the hosts starts a request every 10 ms, each on a new connection and without waiting for earlier ones,
so that a lost SYN does not delay its sight of the new version. The tools take turns, and a ratio is our median time
over Compose's. Prints a table, and as its last line one JSON object. Needs root, and micromamba to install Compose.
"""

import argparse
import asyncio
import json
import os
import re
import statistics
import subprocess
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

sys.path.pop(0)  # this folder, whose peers.py would hide the package `peers`
sys.path.insert(0, str(Path(__file__).parents[1]))

from lib.applications.postgres import DATA, POSTGRES
from lib.docker_api.docker_hosts import lab_with_image
from lib.docker_api.docker_programs import use_debian_13
from lib.images.build_host import write_files
from lib.images.debian_image import ImageRecipe, debian_image, push_to_lab
from lib.labs.startup import lab_registry
from lib.projects.compose_hosts import boot_compose, boot_pyswarm
from peers.docker_api import clients

from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import LabHost
from pyswarm.deploy.lab.topology import REGISTRY, REGISTRY_PORT
from pyswarm.proto.model.spec import UpdateConfig
from pyswarm.worker.kernel.namespaces import NamespaceHandle

EDIT_AIM, FOLDER_EDIT_AIM, LARGE_EDIT_AIM, UNCHANGED_AIM, OUTAGE_AIM = 0.5, 0.9, 1.2, 0.5, 1.0
CHECKED_RETURN_AIM = 0.8
MONITOR_SECONDS = UpdateConfig().monitor_seconds
TAG_ROUNDS_MAX = 3
PORT = 8000
REQUEST_INTERVAL_SECONDS = 0.01
REQUEST_TIMEOUT_SECONDS = 2.0
TIMEOUT_SECONDS = 120.0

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


WORKER = """\
import signal

from version import VERSION

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
with open("/ready", "w") as file:
    file.write(str(VERSION))
signal.sigwait({signal.SIGTERM})
"""

WORKER_CASES = {"worker": False, "worker-checked": True}
"""Whether the services have health checks."""


@dataclass(frozen=True)
class Case:
    """`mount` holds the source, or is empty if the image does."""

    title: str
    mount: str = ""
    other_files: int = 0
    aim: float = EDIT_AIM

    @property
    def may_fail_requests(self) -> bool:
        return bool(self.mount) and not self.mount.endswith(":ro")

    def files(self, *, has_health_check: bool) -> dict[str, str]:
        files = PROJECT | {"Dockerfile": PROJECT["Dockerfile"] + HEALTHCHECK * has_health_check}
        if self.mount:
            files["Dockerfile"] = files["Dockerfile"].replace("COPY src/ .\n", "")
            files["compose.yaml"] = files["compose.yaml"].replace('["./settings', f'["{self.mount}", "./settings')
        return files | {f"src/part{n // 50}/module{n}.py": f"NUMBER = {n}\n" * 100 for n in range(self.other_files)}


CASES = {
    "built": Case("an edit in the image"),
    "read-only": Case("an edit in a read-only folder", "./src:/app:ro", aim=FOLDER_EDIT_AIM),
    "writable": Case("an edit in a writable folder", "./src:/app", aim=FOLDER_EDIT_AIM),
    "large": Case("the same among 10,000 files", "./src:/app", other_files=10_000, aim=LARGE_EDIT_AIM),
}


@dataclass(frozen=True)
class Tool:
    """`program` takes Compose's verbs, and `deploy` is the verb with its arguments that makes an edit live."""

    name: str
    host: LabHost
    program: Sequence[str]
    deploy: Sequence[str]
    project: str = "shop"

    @property
    def folder(self) -> Path:
        return self.host.state / self.project

    def run(self, *arguments: str) -> float:
        """Return the seconds until the command returned."""
        began = time.monotonic()
        self.host.run("env", "-C", str(self.folder), *self.program, *arguments, timeout_seconds=TIMEOUT_SECONDS)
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


class TagChange(NamedTuple):
    outage_seconds: float
    answer_seconds: float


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
                    body = await self._ask_version(reader, writer)
        except OSError:  # includes TimeoutError
            body = b""
        self.responses.append(Response(int(body) if body else None, sent_at, time.monotonic()))

    async def _ask_version(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        return (await reader.read()).partition(b"\r\n\r\n")[2]


class DatabaseClient(Client):
    async def _ask_version(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bytes:
        """Send PostgreSQL's StartupMessage, Query and Terminate."""
        messages = {b"": b"\0\3\0\0user\0postgres\0\0", b"Q": b"select pg_read_file('/version')\0", b"X": b""}
        writer.write(b"".join(kind + (len(body) + 4).to_bytes(4) + body for kind, body in messages.items()))
        match = re.search(rb"<version ([0-9]+)>", await reader.read())
        return match[1] if match else b""


def deploy(lab: Lab, tool: Tool, files: dict[str, str]) -> None:
    write_files(tool.folder, files)
    tool.run(*tool.deploy)
    client = Client(lab, tool.host)
    with client.requesting():
        client.wait_for(0)


def edit(lab: Lab, tool: Tool, version: int) -> Edit:
    """Requests are counted until the command has returned and the new version answers."""
    os.sync()  # no tool should wait for the other's dirty pages
    client = Client(lab, tool.host)
    with client.requesting():
        client.wait_for(version - 1)
        source = tool.folder / "src/version.py"
        # Python takes a file of the same size and second for the one that it has compiled.
        time.sleep(max(0, source.stat().st_mtime + 1 - time.time()))
        edited_at = time.monotonic()
        source.write_text(f"VERSION = {version}\n")
        return_seconds = tool.run(*tool.deploy)
        answered_at = client.wait_for(version)
    responses = client.responses
    slowest = max(response.ended_at - response.sent_at for response in responses)
    failures = sum(response.version is None for response in responses)
    return Edit(answered_at - edited_at, return_seconds, slowest, len(responses), failures)


def in_turn(items: Sequence[Tool], number: int) -> Sequence[Tool]:
    return items if number % 2 else items[::-1]


def measure_case(lab: Lab, name: str, ours: Tool, compose: Tool, options: argparse.Namespace) -> dict[str, float]:
    case = CASES[name]
    ours, compose = (replace(tool, project=f"shop-{name}") for tool in (ours, compose))
    for tool in (ours, compose):
        deploy(lab, tool, case.files(has_health_check=options.health_check))
    if case.mount:
        restart = replace(compose, name="compose restart", deploy=("restart", "web"))
        recreate = replace(compose, name="compose up --force-recreate", deploy=("up", "-d", "--force-recreate", "web"))
        peers = {"compose": restart, "compose_recreate": recreate}
        figures = measure_edits(lab, case, ours, peers, options.rounds)
        figures = {f"{name.replace('-', '_')}_{key}": value for key, value in figures.items()}
    else:
        figures = measure_edits(lab, case, ours, {"compose": compose}, options.rounds)
        figures |= measure_unchanged(ours, compose, 3 * options.rounds)
    for tool in (ours, compose):
        tool.run("down")
    return figures


def measure_edits(lab: Lab, case: Case, ours: Tool, peers: dict[str, Tool], rounds: int) -> dict[str, float]:
    """`peers` are by their names in the figures."""
    edits, versions = defaultdict[str, list[Edit]](list), Counter[str]()
    for number in range(1, rounds + 2):
        for tool in in_turn((ours, *peers.values()), number):
            versions[tool.host.name] += 1
            edits[tool.name].append(edit(lab, tool, versions[tool.host.name]))
    print(f"\n{case.title:<34}{'answers, s':>11}{'returns, s':>12}{'slowest request, s':>20}  failed requests")
    answers, returns, failures = {}, {}, {}
    for name, (_, *counted) in edits.items():
        answers[name] = statistics.median(each.answer_seconds for each in counted)
        returns[name] = statistics.median(each.return_seconds for each in counted)
        failures[name] = sum(each.failed_requests for each in counted)
        slowest = max(each.slowest_request_seconds for each in counted)
        failed = f"{failures[name]} of {sum(each.requests for each in counted)}"
        print(f"{name:<34}{answers[name]:>11.3f}{returns[name]:>12.3f}{slowest:>20.3f}  {failed}")
    figures: dict[str, float] = {"edit_failed_requests": failures[ours.name]}
    aim = f"{case.aim:g}{'' if case.may_fail_requests else ' with no failed request'}"
    for key, peer in peers.items():
        ratio, return_ratio = (medians[ours.name] / medians[peer.name] for medians in (answers, returns))
        verdict = "meets" if ratio <= case.aim and (case.may_fail_requests or not failures[ours.name]) else "misses"
        print(f"{'to ' + peer.name:<34}{ratio:>11.2f}{return_ratio:>12.2f}  {verdict} the aim of {aim}")
        figures |= {
            f"edit_answers_vs_{key}": round(ratio, 2),
            f"edit_returns_vs_{key}": round(return_ratio, 2),
            f"edit_failed_requests_of_{key}": failures[peer.name],
        }
    return figures


def measure_unchanged(ours: Tool, compose: Tool, rounds: int) -> dict[str, float]:
    commands = [
        ("pyswarm up", ours, ours.deploy),
        ("docker compose up -d", compose, ("up", "-d")),
        ("docker compose up --build -d", compose, compose.deploy),
    ]
    seconds, restarts = defaultdict[str, list[float]](list), defaultdict[str, int](int)
    for number in range(rounds):
        for name, tool, arguments in commands if number % 2 else commands[::-1]:
            pids = tool.server_pids()
            seconds[name].append(tool.run(*arguments))
            restarts[name] += tool.server_pids() != pids
    own, plain, with_build = medians = [statistics.median(seconds[name]) for name, *_ in commands]
    print(f"\n{'nothing changed':<34}{'returns, s':>11}{'restarts':>12}{'ratio':>8}")
    verdict = "meets" if own / with_build <= UNCHANGED_AIM and not restarts["pyswarm up"] else "misses"
    ratios = ("", f"{own / plain:>8.2f}", f"{own / with_build:>8.2f}  {verdict} the aim of {UNCHANGED_AIM:g}")
    for (name, *_), median, ratio in zip(commands, medians, ratios, strict=True):
        print(f"{name:<34}{median:>11.3f}{restarts[name]:>12}{ratio}")
    return {
        "unchanged_vs_compose": round(own / plain, 2),
        "unchanged_vs_compose_build": round(own / with_build, 2),
        "unchanged_restarts": restarts["pyswarm up"],
    }


def measure_worker_project(lab: Lab, name: str, ours: Tool, compose: Tool, rounds: int) -> dict[str, float]:
    has_checks = WORKER_CASES[name]
    compose = replace(compose, name="compose up --build --wait", deploy=("up", "--build", "--wait"))
    tools = [replace(tool, project=f"shop-{name}") for tool in (ours, compose)]
    for tool in tools:
        deploy(lab, tool, worker_project(has_checks=has_checks))

    seconds = defaultdict[str, list[float]](list)
    for version in range(1, rounds + 2):
        for tool in in_turn(tools, version):
            seconds[tool.name].append(edit(lab, tool, version).return_seconds)

    title = f"with a worker, {'with' if has_checks else 'no'} health checks"
    print(f"\n{title:<34}{'returns, s':>11}")
    own, other = medians = [statistics.median(seconds[tool.name][1:]) for tool in tools]
    for tool, median in zip(tools, medians, strict=True):
        print(f"{tool.name:<34}{median:>11.3f}")
        tool.run("down")

    aim_seconds = CHECKED_RETURN_AIM * other if has_checks else other + MONITOR_SECONDS
    aim = f"{CHECKED_RETURN_AIM:g}" if has_checks else f"Compose's time plus {MONITOR_SECONDS:g} s"
    verdict = "meets" if own <= aim_seconds else "misses"
    print(f"{'to ' + compose.name:<34}{own / other:>11.2f}  {verdict} the aim of {aim}, which is {aim_seconds:.3f} s")
    key = name.replace("-", "_")
    return {f"{key}_returns_vs_compose": round(own / other, 2), f"{key}_returns_vs_aim": round(own / aim_seconds, 2)}


def worker_project(*, has_checks: bool) -> dict[str, str]:
    depends_on = {"db": {"condition": "service_healthy" if has_checks else "service_started"}}
    settings = "./settings.json:/etc/shop/settings.json:ro"
    services: dict[str, dict[str, object]] = {
        "web": {"build": ".", "ports": [f"{PORT}:{PORT}"], "volumes": [settings], "depends_on": depends_on},
        "worker": {"build": ".", "command": [str(_PYTHON), "worker.py"], "depends_on": depends_on},
        "db": {"image": f"{REGISTRY}/postgres:1", "volumes": [f"rows:{DATA}"]},
    }
    if has_checks:
        checks = {
            "web": f"nc 127.0.0.1 {PORT} < /dev/null",
            "worker": "test -f /ready",
            "db": "pg_isready -h 127.0.0.1",
        }
        for name, check in checks.items():
            services[name]["healthcheck"] = {"test": check, "interval": "1s", "retries": 60}
    file = json.dumps({"services": services, "volumes": {"rows": {}}})
    return PROJECT | {"compose.yaml": file, "src/worker.py": WORKER}


def measure_tag_changes(lab: Lab, ours: Tool, compose: Tool, options: argparse.Namespace) -> dict[str, float]:
    tools = (replace(ours, project="db"), replace(compose, name="compose up", project="db", deploy=("up", "-d")))
    push_database(lab, 0)
    for tool in tools:
        deploy_database(tool, 0)
    changes = defaultdict[str, list[TagChange]](list)
    for version in range(1, min(options.rounds, TAG_ROUNDS_MAX) + 1):
        size_bytes = push_database(lab, version)
        with lab_registry(lab).behaving(bytes_per_second=size_bytes // options.download_seconds):
            for tool in in_turn(tools, version):
                changes[tool.name].append(change_tag(lab, tool, version))
    print(f"\n{f'a new tag, downloaded in {options.download_seconds} s':<34}{'outage, s':>11}{'answers, s':>12}")
    medians = [TagChange(*map(statistics.median, zip(*changes[tool.name], strict=True))) for tool in tools]
    for tool, median in zip(tools, medians, strict=True):
        print(f"{tool.name:<34}{median.outage_seconds:>11.3f}{median.answer_seconds:>12.3f}")
        tool.run("down")
    ratio, answer_ratio = (own / other for own, other in zip(*medians, strict=True))
    verdict = "meets" if ratio <= OUTAGE_AIM else "misses"
    print(f"{'to compose up':<34}{ratio:>11.2f}{answer_ratio:>12.2f}  {verdict} the aim of {OUTAGE_AIM:g}")
    return {"tag_outage_vs_compose": round(ratio, 2), "tag_answers_vs_compose": round(answer_ratio, 2)}


def push_database(lab: Lab, version: int) -> int:
    """Return the size of the download in bytes. The versions share no layer."""
    recipe = replace(POSTGRES, files=(*POSTGRES.files, ("/version", f"<version {version}>")))
    push_to_lab(lab, debian_image(recipe), f"db:{version}")
    inspect = ("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://127.0.0.1:{REGISTRY_PORT}/db:{version}")
    manifest = json.loads(subprocess.check_output(lab.switch.command(*inspect)))
    return sum(layer["size"] for layer in manifest["layers"])


def deploy_database(tool: Tool, version: int) -> None:
    service = {"image": f"{REGISTRY}/db:{version}", "ports": [f"{PORT}:5432"], "volumes": [f"rows:{DATA}"]}
    write_files(tool.folder, {"compose.yaml": json.dumps({"services": {"db": service}, "volumes": {"rows": {}}})})
    tool.run(*tool.deploy)


def change_tag(lab: Lab, tool: Tool, version: int) -> TagChange:
    client = DatabaseClient(lab, tool.host)
    with client.requesting():
        client.wait_for(version - 1)
        os.sync()
        changed_at = time.monotonic()
        deploy_database(tool, version)
        answered_at = client.wait_for(version)
    answers = sorted(response.ended_at for response in client.responses if response.version is not None)
    outage_seconds = max(later - earlier for earlier, later in pairwise(answers) if later > changed_at)
    return TagChange(outage_seconds, answered_at - changed_at)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7, help="edits; unchanged runs are three times as many (7)")
    parser.add_argument("--compose", choices=("28", "29"), default="29", help="the generation of Docker's clients (29)")
    parser.add_argument("--health-check", action="store_true", help="give the web service's image a HEALTHCHECK")
    parser.add_argument("--download-seconds", type=int, default=60, help="for the image of the case `tag` (60)")
    cases = [*CASES, *WORKER_CASES, "tag"]
    parser.add_argument("--cases", default=",".join(cases), help="separated by commas (%(default)s)")
    options = parser.parse_args()
    if unknown := set(options.cases.split(",")) - set(cases):
        parser.error(f"no such case: {', '.join(sorted(unknown))}; there are {', '.join(cases)}")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not 1 <= options.download_seconds <= TIMEOUT_SECONDS - 30:
        parser.error(f"--download-seconds must be from 1 to {TIMEOUT_SECONDS - 30:g}")
    if os.geteuid() != 0:
        raise SystemExit("up: needs root: the lab makes namespaces, mounts and cgroups")
    if options.compose not in clients.install():
        raise SystemExit("up: needs micromamba, which installs Compose and buildx from conda-forge")
    use_debian_13("dockerd", "containerd", "runc")
    with lab_with_image(hosts=2) as lab, lab_registry(lab).behaving(is_awkward=False):
        push_to_lab(lab, debian_image(PYTHON_IMAGE), "python:1")
        push_to_lab(lab, debian_image(POSTGRES), "postgres:1")
        node = boot_pyswarm(lab, "m1")
        host, docker = boot_compose(lab, "m2", clients.PROGRAMS[options.compose])
        # BuildKit then asks no registry about the base image.
        host.run("env", *docker, "pull", f"{REGISTRY}/python:1")
        ours = Tool("pyswarm up", node, (f"XDG_CACHE_HOME={node.state}/cache", "pyswarm"), ("up",))
        compose = Tool("compose up --build", host, (*docker, "compose"), ("up", "-d", "--build"))
        figures: dict[str, float] = {}
        for name in options.cases.split(","):
            if name == "tag":
                figures |= measure_tag_changes(lab, ours, compose, options)
            elif name in WORKER_CASES:
                figures |= measure_worker_project(lab, name, ours, compose, options.rounds)
            else:
                figures |= measure_case(lab, name, ours, compose, options)
    print(json.dumps(figures))


if __name__ == "__main__":
    main()
