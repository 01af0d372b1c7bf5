"""The Compose files that test_clustered_programs.py deploys also work under Docker Compose."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.applications.clustered_programs import MEMBERS, PROGRAMS, rows_in
from lib.docker_api.docker_hosts import lab_with_image
from lib.images.build_host import write_files
from lib.images.debian_image import debian_image, push_to_lab
from lib.projects.compose_hosts import boot_compose
from peers.docker_api import clients

from pyswarm.deploy.lab.lab import Lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(900)]

FILES = Path(__file__).with_name("clustered")
TIMEOUT_SECONDS = 300
NEW_ROW = "$(tr -d . < /proc/uptime | cut -d ' ' -f 1)"
"""Each attempt writes another row: one that timed out may have been stored, and MongoDB refuses a duplicate."""


class ComposeHost:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self._host, self._docker = boot_compose(lab, "m1", clients.PROGRAMS["29"])
        self.folder = self._host.state / "shop"

    def compose(self, *arguments: str) -> str:
        command = ("env", "-C", str(self.folder), *self._docker, "compose", *arguments)
        return self._host.run(*command, timeout_seconds=TIMEOUT_SECONDS).stdout

    def retry(self, script: str) -> str:
        """Run a script in the first member until it succeeds: a healthy member may still be waiting for an election."""
        return self.compose("exec", "-T", MEMBERS[0], "sh", "-c", f"until ({script}); do sleep 1; done")


@pytest.fixture(scope="module")
def host() -> Iterator[ComposeHost]:
    with lab_with_image() as lab:
        yield ComposeHost(lab)


@pytest.mark.parametrize("name", PROGRAMS)
def test_members_become_healthy_and_store_a_row_each(host: ComposeHost, name: str) -> None:
    program = PROGRAMS[name]
    image = push_to_lab(host.lab, debian_image(program.recipe()), f"{name}:1")
    files = {"compose.yaml": (FILES / f"{name}.yaml").read_text(), ".env": f"IMAGE={image}\nRELEASE=1\n"}
    write_files(host.folder, files)

    try:
        host.compose("up", "--wait")
        host.retry(f"member={MEMBERS[-1]}; {program.initialize}")
        acknowledged: set[int] = set()
        for member in MEMBERS:
            write = f"member={member} row={NEW_ROW}; {program.write} > /dev/null && echo row-$row"
            acknowledged |= rows_in(host.retry(write))

        assert len(acknowledged) == len(MEMBERS)
        assert rows_in(host.retry(program.read_from_all)) >= acknowledged
    finally:
        host.compose("down", "--volumes", "--timeout=0")
