"""Build an image with `talker.c` and busybox, and run that program inside and outside a lab's containers.


python talker.py FOLDER     pushes the image; run it where the lab's registry is reachable
"""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pyswarm.deploy.lab import images
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.topology import REGISTRY, REGISTRY_PORT

INSIDE = "/bin/talker"
IMAGE = f"{REGISTRY}/talker:1"


def compiled(folder: Path) -> Path:
    program = folder / "talker"
    if not program.exists():
        subprocess.run(["gcc", "-O2", "-static", "-s", "-o", program, Path(__file__).with_suffix(".c")], check=True)
    return program


def image(folder: Path) -> images.Image:
    files = images.busybox_files() | {INSIDE.lstrip("/"): compiled(folder).read_bytes()}
    return images.build_image(files, {"Cmd": [INSIDE, "serve"], "Env": ["PATH=/bin"], "ExposedPorts": {"80/tcp": {}}})


def push(lab: Lab) -> None:
    """Have the lab's registry hold `IMAGE`."""
    subprocess.run(lab.switch.command(sys.executable, __file__, str(lab.directory)), check=True)


def outside(lab: Lab, *words: str) -> list[str]:
    """Return the command that runs it at the lab's gateway, a client of no node."""
    return lab.switch.command(str(compiled(lab.directory)), *words)


def inside(lab: Lab, host: str, container: str, *words: str) -> list[str]:
    """Return the command that runs it in a container's network. No daemon has a part in that: any may be killed."""
    on = lab.host(host)
    return on.command(
        ["nsenter", f"--net={on.state}/run/pyswarm/netns/{container}", str(compiled(lab.directory)), *words]
    )


def result_of(command: Sequence[str]) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE).stdout)
    return found


@contextmanager
def meanwhile(command: Sequence[str]) -> Iterator[dict[str, Any]]:
    """Run a client until its input is closed. Its final result is stored in the yielded dictionary."""
    report: dict[str, Any] = {}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        assert client.stdout.readline(), "it has begun"
        try:
            yield report
        finally:
            last, _ = client.communicate()
    report |= json.loads(last)


if __name__ == "__main__":
    images.push(image(Path(sys.argv[1])), f"http://127.0.0.1:{REGISTRY_PORT}", IMAGE.partition("/")[2])
