"""Play a scenario on a new host, in one shell: its variables and background jobs last from command to command."""

import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from clients import PROGRAMS
from lib.docker_hosts import (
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

HERE = Path(__file__).parent
_TIMEOUT_SECONDS = 900.0
_WAYS = {
    "unix": f"DOCKER_HOST=unix://{SOCKET}",
    "tls": f"DOCKER_HOST=tcp://{TLS_ADDRESS} DOCKER_TLS_VERIFY=1 DOCKER_CERT_PATH={CERTIFICATES}",
}
WAYS = tuple(_WAYS)


@dataclass(frozen=True)
class Scenario:
    """A file with a command on each line. A line "# clients: 29" names the only generations that it is for.

    With the line "# recorded on: pyswarm" the expected answers are our own, for what Debian's dockerd is too old for.
    """

    name: str
    commands: list[str]
    clients: list[str]
    is_for_dockerd: bool = True

    @classmethod
    def read(cls, path: Path) -> "Scenario":
        lines = path.read_text().splitlines()
        named = [line.split()[2:] for line in lines if line.startswith("# clients:")]
        commands = [line for line in lines if line and not line.startswith("#")]
        return cls(path.stem, commands, named[0] if named else list(PROGRAMS), "# recorded on: pyswarm" not in lines)

    @property
    def recording(self) -> Path:
        return HERE / "recorded" / f"{self.name}.txt"


def play(scenario: Scenario, client: str, way: str, *, on_dockerd: bool = False) -> list[Answer]:
    on_dockerd &= scenario.is_for_dockerd
    with lab_with_image() as lab:
        host = (boot_dockerd if on_dockerd else boot_ours)(lab, "m1")
        work = inside(host, WORK)
        shutil.copytree(HERE / "files", work, dirs_exist_ok=True)
        (work / "answers").mkdir()
        (work / "play.sh").write_text(_script(scenario, client, way))
        subprocess.run(
            host.command(["bash", f"{WORK}/play.sh"]),
            env=host.environment(),
            stdin=subprocess.DEVNULL,
            timeout=_TIMEOUT_SECONDS,
            check=True,
        )
        if not on_dockerd:
            _check_logs(host.state / "var/log/pyswarm")
        return [_answer(work / "answers" / str(number)) for number in range(len(scenario.commands))]


def _script(scenario: Scenario, client: str, way: str) -> str:
    lines = [
        f"export {_WAYS[way]} DOCKER_CONFIG={WORK}/config I={IMAGE} LANG=C.UTF-8",
        f"export PATH={PROGRAMS[client].parent}:$PATH PYTHON=$(command -v python)",
        # Compose keeps a pid file for each project there; by default it is in the home directory, which hosts share.
        "export XDG_RUNTIME_DIR=/run/compose; mkdir -p $XDG_RUNTIME_DIR",
        f"cd {WORK} && . ./verbs.sh",
    ]
    for number, command in enumerate(scenario.commands):
        to = f"{WORK}/answers/{number}"
        lines.append(f"{{ {command}\n}} >{to}.out 2>{to}.err; echo $? >{to}.status")
    return "\n".join(lines) + "\n"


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
