"""Compose files of etcd, Redis Cluster, RabbitMQ and MongoDB deploy unchanged, and lose no acknowledged write.

With `-s`, the test prints the longest time without an acknowledged write in each step.
"""

import json
import time
from collections.abc import Callable, Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from lib.applications.clustered_programs import MEMBERS, PROGRAMS, Program, rows_in
from lib.images.debian_image import debian_image, push_to_lab
from lib.labs.cluster import Cluster
from lib.projects.project_lab import Developer, project_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(1200)]

FILES = Path(__file__).with_name("clustered")
RECOVERY_SECONDS = 180

# The log is in a volume, and rows are numbered by the clock, so that the client may restart.
WRITER = """#!/bin/sh
until [ -e /log/initialized ]; do
  member=three # RabbitMQ puts a queue on the nodes that have joined, and this one joins last
  {initialize} && touch /log/initialized || sleep 1
done
while true; do
  for member in one two three; do
    row=$(tr -d . < /proc/uptime | cut -d ' ' -f 1)
    while {write} > /dev/null; do
      echo "$row $(cut -d ' ' -f 1 /proc/uptime)" >> /log/acknowledged
      usleep 300000
      row=$(tr -d . < /proc/uptime | cut -d ' ' -f 1)
    done
    usleep 100000
  done
done
"""


class ClusteredProject:
    def __init__(self, developer: Developer, name: str, program: Program) -> None:
        self.developer, self.cluster, self._program = developer, developer.cluster, program
        image = debian_image(program.recipe())
        self._image = push_to_lab(self.cluster.lab, image, f"{name}:1")
        client = {
            "image": push_to_lab(self.cluster.lab, image, f"{name}-client:1"),
            "command": ["sh", "/writer.sh"],
            "stop_signal": "KILL",
            "healthcheck": {"test": "true", "interval": "1h", "start_period": "1m", "start_interval": "1s"},
            "volumes": ["log:/log", "./writer.sh:/writer.sh:ro"],
            "deploy": {"placement": {"constraints": ["node.hostname==m1"]}},
        }
        developer.write(
            {
                "compose.yaml": (FILES / f"{name}.yaml").read_text(),
                "compose.override.yaml": json.dumps({"services": {"client": client}, "volumes": {"log": {}}}),
                "writer.sh": WRITER.format(initialize=program.initialize, write=program.write),
            }
        )
        volumes = self.cluster.lab.host("m1").state / "var/lib/pyswarm/runtime/volumes"
        self._log = volumes / f"{developer.name}_log/_data/acknowledged"

    def up(self, release: int) -> None:
        self.developer.write({".env": f"IMAGE={self._image}\nRELEASE={release}\n"})
        self.developer.ok("up")

    def hosts(self) -> list[str]:
        return [task.host for member in MEMBERS for task in self.cluster.running(f"{self.developer.name}_{member}")]

    def acknowledged(self) -> dict[int, float]:
        """Return the rows with the times of their acknowledgement, in seconds since the machine's boot."""
        lines = self._log.read_text().splitlines() if self._log.exists() else []
        return {int(row): float(at) for row, at in map(str.split, lines)}

    def wait_for_writes(self) -> None:
        goal = len(self.acknowledged()) + 5
        self.cluster.until(lambda: len(self.acknowledged()) >= goal, "more writes", RECOVERY_SECONDS)

    def wait_for_all_members(self) -> None:
        self.cluster.until(lambda: len(self.hosts()) == len(MEMBERS), "all members", RECOVERY_SECONDS)
        self.wait_for_writes()

    def stored(self) -> set[int]:
        (client,) = self.cluster.running(f"{self.developer.name}_client")
        return rows_in(self.cluster.pyswarm("exec", client.id, "sh", "-c", self._program.read_from_all, on="m1"))


def change_variable(project: ClusteredProject) -> None:
    project.up(release=2)


def restart(project: ClusteredProject) -> None:
    project.developer.ok("compose", "restart", *MEMBERS)


def drain(project: ClusteredProject) -> None:
    project.cluster.pyswarm("node", "update", "--availability=drain", "w1")
    project.cluster.until(lambda: not project.cluster.containers(project.cluster.lab.host("w1")), "w1 to be empty")
    project.wait_for_writes()
    project.cluster.pyswarm("node", "update", "--availability=active", "w1")


def lose_node(project: ClusteredProject) -> None:
    project.cluster.lab.kill("w2")
    project.cluster.until(lambda: "w2" not in project.hosts(), "w2 to be declared down")
    project.wait_for_writes()
    project.cluster.recover()


def cut_power(project: ClusteredProject) -> None:
    for host in project.cluster.up():
        project.cluster.lab.kill(host.name)
    project.cluster.recover()
    project.wait_for_writes()  # until then, the managers may still report the tasks from before


def move(project: ClusteredProject) -> None:
    volume = f"{project.developer.name}_one"
    (task,) = project.cluster.running(volume)
    project.cluster.pyswarm("volume", "move", volume, "--to", "w2" if task.host == "w1" else "w1", timeout_seconds=180)


def longest_pause_seconds(project: ClusteredProject, step: Callable[[ClusteredProject], None]) -> float:
    began = time.clock_gettime(time.CLOCK_BOOTTIME)
    step(project)
    project.wait_for_all_members()
    times = [began, *(at for at in project.acknowledged().values() if at > began)]
    return max(later - earlier for earlier, later in pairwise(times))


@pytest.fixture(scope="module")
def project_cluster() -> Iterator[Cluster]:
    with project_lab(workers=2) as cluster:
        yield cluster


@pytest.mark.parametrize("name", PROGRAMS)
def test_members_are_spread_and_keep_every_acknowledged_write(developer: Developer, name: str):
    project = ClusteredProject(developer, name, PROGRAMS[name])
    project.up(release=1)
    project.wait_for_all_members()
    assert sorted(project.hosts()) == ["m1", "w1", "w2"]

    for step in (change_variable, restart, drain, lose_node, cut_power, move):
        print(f"{name}, {step.__name__}: no write for {longest_pause_seconds(project, step):.1f} s")

    acknowledged = project.acknowledged().keys()
    project.cluster.until(lambda: project.stored() >= acknowledged, "every acknowledged row", 60)
