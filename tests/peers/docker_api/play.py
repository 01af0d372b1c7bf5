"""Play scenarios on a new host, each in one shell: its variables and background jobs last from command to command."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from clients import FOLDER, PROGRAMS, TOOLS
from lib.docker_api.docker_hosts import (
    CERTIFICATES,
    IMAGE,
    SOCKET,
    TLS_ADDRESS,
    WORK,
    boot_dockerd,
    boot_ours,
    inside,
    lab_with_image,
)
from transcript import Answer, answer_of

from pyswarm.deploy.lab.machine import LabHost

HERE = Path(__file__).parent
_TIMEOUT_SECONDS = 900.0
_WAYS = {
    "unix": f"DOCKER_HOST=unix://{SOCKET}",
    "tls": f"DOCKER_HOST=tcp://{TLS_ADDRESS} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={CERTIFICATES}",
}
WAYS = tuple(_WAYS)
TOOLS_CLIENT = "29"
"""The `docker` command that the scenarios of tools/ use."""


@dataclass(frozen=True)
class Scenario:
    """A file with a command on each line, and these optional headers:

    # clients: 29     the only generations of `docker` that it is for
    # needs: npm      what `clients.install_tools` must install for it
    # short: no       `--short` leaves it out

    With the line "# recorded on: pyswarm" the expected answers are our own, for what Debian's dockerd is too old for.
    """

    name: str
    commands: list[str]
    clients: list[str]
    needs: list[str]
    is_short: bool
    is_for_dockerd: bool
    is_tool: bool
    """Whether it is one of tools/. These share a host, on which tools/files/prepare.sh has run."""

    @classmethod
    def read(cls, path: Path) -> "Scenario":
        lines = path.read_text().splitlines()

        def header(name: str) -> list[str]:
            return [word for line in lines if line.startswith(f"# {name}:") for word in line.split()[2:]]

        is_tool = path.parent == TOOLS
        return cls(
            name=path.stem,
            commands=[line for line in lines if line and not line.startswith("#")],
            clients=[TOOLS_CLIENT] if is_tool else header("clients") or list(PROGRAMS),
            needs=header("needs"),
            is_short=header("short") != ["no"],
            is_for_dockerd="# recorded on: pyswarm" not in lines,
            is_tool=is_tool,
        )

    @property
    def recording(self) -> Path:
        return HERE / "recorded" / f"{self.name}.txt"


Player = Callable[[Scenario], list[Answer]]


@contextmanager
def player(client: str, way: str, *, on_dockerd: bool = False, for_tools: bool = False) -> Iterator[Player]:
    """Boot a host, and yield a function that plays a scenario on it."""
    with lab_with_image() as lab:
        host = (boot_dockerd if on_dockerd else boot_ours)(lab, "m1")
        shutil.copytree(HERE / "files", inside(host, WORK), dirs_exist_ok=True)
        preamble = _preamble(client, way)
        if for_tools:
            shutil.copytree(TOOLS / "files", inside(host, WORK), dirs_exist_ok=True)
            preamble += [f"export CLIENTS={FOLDER.resolve()} NODE={shutil.which('node')}", ". ./tool_verbs.sh"]
            _run_script(host, [*preamble, "set -e", ". ./prepare.sh"])
        yield partial(_play, host, preamble)
        if not on_dockerd:
            _check_logs(host.state / "var/log/pyswarm")


def _preamble(client: str, way: str) -> list[str]:
    return [
        f"export {_WAYS[way]} DOCKER_CONFIG={WORK}/config I={IMAGE} LANG=C.UTF-8",
        f"export PATH={PROGRAMS[client].parent}:$PATH PYTHON=$(command -v python)",
        # Compose keeps a pid file for each project there; by default it is in the home directory, which hosts share.
        "export XDG_RUNTIME_DIR=/run/compose; mkdir -p $XDG_RUNTIME_DIR",
        f"cd {WORK} && . ./verbs.sh",
    ]


def _play(host: LabHost, preamble: list[str], scenario: Scenario) -> list[Answer]:
    answers = WORK / "answers" / scenario.name
    inside(host, answers).mkdir(parents=True)
    lines = []
    for number, command in enumerate(scenario.commands):
        to = answers / str(number)
        lines.append(f"{{ {command}\n}} >{to}.out 2>{to}.err; echo $? >{to}.status")
    _run_script(host, [*preamble, *lines])
    return [_answer(inside(host, answers / str(number))) for number in range(len(scenario.commands))]


def _run_script(host: LabHost, lines: list[str]) -> None:
    inside(host, WORK / "play.sh").write_text("\n".join(lines) + "\n")
    subprocess.run(
        host.command(["bash", f"{WORK}/play.sh"]),
        env=host.environment(),
        stdin=subprocess.DEVNULL,
        timeout=_TIMEOUT_SECONDS,
        check=True,
    )


def _answer(stem: Path) -> Answer:
    stdout, stderr, status = (
        stem.with_suffix(ending).read_bytes().decode(errors="replace") for ending in (".out", ".err", ".status")
    )
    return answer_of(stdout, stderr, int(status))


def _check_logs(folder: Path) -> None:
    """Show unexpected errors in the daemons' logs: a client sees a 500 at most."""
    for log in sorted(folder.glob("*.log")):
        _, found, rest = log.read_text().partition("Traceback")
        if found:
            print(f"{log.name}: {found}{rest[:3000]}", flush=True)
