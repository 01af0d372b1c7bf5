"""Queries of the pyswarm node inside a virtual machine."""

import json
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from lib.vm.machine import Machine

TOOL = "registry.test/tool:1"
"""An image with busybox. It is loaded: no registry is there."""

ARCHIVE = "/srv/tool.tar"
ROOTFS = "/srv/rootfs.tar"
"""The image, and its files for other programs that have images."""

TREE = Path(__file__).parents[3]

CGROUPS = "/sys/fs/cgroup/system.slice/pyswarm-cgroup.service/pyswarm"
WAIT_SECONDS = 300.0
_Found = TypeVar("_Found")


def until(what: str, probe: Callable[[], _Found | None]) -> _Found:
    """Poll until `probe` returns a result; the machine sends no notifications."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := probe()):
        assert time.monotonic() < deadline, f"after {WAIT_SECONDS:.0f} s still not: {what}"
        time.sleep(0.5)
    return found


def records(machine: Machine, *words: str) -> list[dict[str, Any]]:
    """Return the records of a pyswarm listing command; none while the node is not ready."""
    ran = machine.run("pyswarm", *words, "--format", "json")
    return [json.loads(line) for line in ran.output.splitlines()] if ran.status == 0 else []


def container_of(machine: Machine, service: str) -> str:
    """Return the id of the one running container of a service, once there is one."""

    def probe() -> str | None:
        found = records(machine, "container", "ls", "--no-trunc", "--filter", f"name={service}")
        return str(found[0]["ID"]) if len(found) == 1 else None

    return until(f"a container of {service}", probe)


def in_cgroup(machine: Machine, container: str, file: str) -> str:
    return machine.check("cat", f"{CGROUPS}/{container}/{file}").strip()


def first_process(machine: Machine, container: str) -> str:
    return in_cgroup(machine, container, "cgroup.procs").split()[0]
