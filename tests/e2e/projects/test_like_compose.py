"""The same random steps under Docker Compose and under pyswarm leave the containers the same files, owners and modes.

    COMPARE_SEEDS=10-19 COMPARE_STEPS=200 make test-all TESTS=tests/e2e/projects/test_like_compose.py

With one author, two services share a writable folder: `./site` for even seeds, and the project's own for odd ones. The
steps leave out what differs on purpose: conflicts, the deletion of an untracked file in a git repository, untracked
things that look like data, and a container user other than root, who is given the author's files.

A team's steps include all of these, and `Team` checks that nothing is lost. Its printed steps can be pasted into
`test_team.py`.
"""

import json
import os
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from lib.docker_api.docker_hosts import IMAGE, lab_with_image
from lib.labs.cluster import Cluster
from lib.projects.compose_hosts import boot_compose, boot_pyswarm
from lib.projects.folder_steps import SERVICES, Action, Step, generate
from lib.projects.project_lab import Developer
from lib.projects.team import SNAPSHOT_SCRIPT, Team, compose_file, parse_snapshot
from lib.projects.team_checks import changed_paths, check_like_compose
from lib.projects.team_steps import (
    ALICE,
    BOB,
    ROOT_UID,
    Checkout,
    CopyBack,
    DownVolumes,
    Edit,
    Program,
    Rollback,
    Setup,
    StepChooser,
    TeamStep,
    Up,
)
from peers.docker_api.clients import PROGRAMS

from pyswarm.deploy.lab.machine import CommandFailed, LabHost

_FIRST, _, _LAST = os.environ.get("COMPARE_SEEDS", "0-1").partition("-")
SEEDS = range(int(_FIRST), int(_LAST or _FIRST) + 1)
STEPS = int(os.environ.get("COMPARE_STEPS", "60"))

SERVER = "cat /proc/sys/kernel/random/uuid > /tmp/start; httpd -f & echo $$! > /tmp/pid; wait $$!"
LISTING = "find . -exec stat -c '%N: %F, %a, %u:%g' {} +; find . -type f -exec grep -H '' {} +"

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300 + 10 * STEPS)]


@dataclass(frozen=True)
class ComposeHost:
    host: LabHost
    docker: tuple[str, ...]


class UnderCompose:
    def __init__(self, machine: ComposeHost, name: str) -> None:
        self._machine = machine
        self.folder = machine.host.state / name
        self.folder.mkdir()

    def up(self) -> None:
        self._compose("up", "-d")

    def down(self, *options: str) -> None:
        self._compose("down", *options)

    def execute(self, service: str, script: str, *, uid: int = ROOT_UID) -> str:
        return self._compose("exec", "-T", f"--user={uid}:{uid}", service, "sh", "-ec", script)

    def _compose(self, *arguments: str) -> str:
        return self._machine.host.run(
            "env", "-C", str(self.folder), *self._machine.docker, "compose", *arguments
        ).stdout


class UnderPyswarm:
    def __init__(self, developer: Developer, *, has_git: bool) -> None:
        self._developer = developer
        self._has_git = has_git
        self.folder = developer.folder

    def up(self) -> None:
        if self._has_git:
            shell(self.folder, "git init -q; git add --all -- . ':!*.local'")
        self._developer.ok("up", "--quiet")

    def down(self) -> None:
        self._developer.ok("down")

    def execute(self, service: str, script: str) -> str:
        name = f"{self._developer.name}_{service}"
        return self._developer.cluster.pyswarm("service", "exec", name, "sh", "-ec", script, on="m1")


class TeamServer:
    """The team's project on a server with Compose. Its one folder belongs to the container's user.

    Compose has no deploys from several clones, so a deploy or rollback writes the changes of the tracked files into
    the folder, as `git pull` would, and one that fails writes nothing. Where pyswarm decides by rules of its own, for
    untracked files and those that both sides have changed, the server gets pyswarm's result.
    """

    def __init__(self, compose: UnderCompose, team: Team) -> None:
        self._compose = compose
        self._team = team
        self._deployed = Checkout({})
        self._authored: set[str] = set()
        self._untracked: set[str] = set()
        (compose.folder / "compose.yaml").write_text(compose_file(team.setup))
        shell(compose.folder, f"mkdir -p {' '.join(team.setup.mounts)}; chown -R {team.setup.uid}:{team.setup.uid} .")
        compose.up()
        self._deploy()

    def follow(self, step: TeamStep) -> Iterator[str]:
        """Repeat the step that the team has just run, and yield the differences."""
        setup = self._team.setup
        match step:
            case Edit() | CopyBack():
                return
            case Program(script, as_root):
                self._compose.execute("web", f"umask 022; {script}", uid=ROOT_UID if as_root else setup.uid)
            case DownVolumes():
                self._deploy()
                self._compose.down("-v")
                self._compose.up()
            case Up() | Rollback():
                self._deploy()
        expected = parse_snapshot(self._compose.execute("web", SNAPSHOT_SCRIPT), setup)
        yield from check_like_compose(expected, self._team.snapshot, setup)

    def _deploy(self) -> None:
        team, checkout = self._team, self._team.deployed
        self._authored |= checkout.files.keys()
        self._untracked |= checkout.files.keys() - checkout.tracked
        contents = {path: checkout.files.get(path) for path in changed_paths(self._deployed.files, checkout.files)}
        contents |= {path: team.snapshot.files.get(path) for path in self._untracked | (self._authored & team.written)}
        commands = [
            f"rm -f {path}" if text is None else f"mkdir -p {Path(path).parent}; printf %s {shlex.quote(text)} > {path}"
            for path, text in contents.items()
        ]
        self._compose.execute("web", "; ".join(("umask 022", *commands)), uid=team.setup.uid)
        self._deployed = checkout


@pytest.fixture(scope="module")
def machines() -> Iterator[tuple[Cluster, ComposeHost]]:
    with lab_with_image(hosts=2) as lab:
        boot_pyswarm(lab, "m1")
        yield Cluster(lab), ComposeHost(*boot_compose(lab, "m2", PROGRAMS["29"]))


@pytest.mark.parametrize("has_git", [False, True], ids=["plain", "git"])
@pytest.mark.parametrize("seed", SEEDS)
def test_containers_see_what_they_see_under_compose(
    machines: tuple[Cluster, ComposeHost], tmp_path: Path, seed: int, has_git: bool
) -> None:
    cluster, machine = machines
    name, source = f"seed{seed}{'git' * has_git}", "." if seed % 2 else "./site"
    compose = UnderCompose(machine, name)
    ours = UnderPyswarm(Developer(cluster, tmp_path / "home", name), has_git=has_git)
    for side in (compose, ours):
        (side.folder / source).mkdir(exist_ok=True)
        (side.folder / "compose.yaml").write_text(project(source))
    try:
        for number, step in enumerate(generate(2 * seed + has_git, STEPS, has_git=has_git)):
            print(f"{number}: {step}")
            for side in (compose, ours):
                apply(step, side, source, cluster)
            if step.action is Action.UP:
                for service in SERVICES:
                    actual, expected = (set(side.execute(service, LISTING).splitlines()) for side in (ours, compose))
                    differences = {"pyswarm": sorted(actual - expected), "Compose": sorted(expected - actual)}
                    assert actual == expected, f"{service} after step {number}: {json.dumps(differences, indent=1)}"
    finally:
        compose.down()
        with suppress(CommandFailed):  # the first `up` may have failed
            cluster.pyswarm("stack", "rm", name, on="m1")


@pytest.mark.parametrize("seed", SEEDS)
def test_a_team_loses_nothing_and_sees_what_it_sees_under_compose(
    machines: tuple[Cluster, ComposeHost], tmp_path: Path, seed: int
) -> None:
    cluster, machine = machines
    name = f"team{seed}"
    with ExitStack() as cleanup:
        developer, compose = Developer(cluster, tmp_path / "home", name), UnderCompose(machine, name)
        cleanup.callback(developer.ok, "down", "--name", name)
        team = Team(developer, Setup.for_seed(seed))
        cleanup.callback(compose.down)
        server, chooser = TeamServer(compose, team), StepChooser(seed, team.setup)
        for _ in range(STEPS):
            clones = {member: team.checkout(member) for member in (ALICE, BOB)}
            step = chooser.choose(clones, team.snapshot.files, can_roll_back=team.can_roll_back)
            team.run(step)
            team.report(server.follow(step))
        assert not team.violations, team.setup


def project(source: str) -> str:
    services = {
        name: {
            "image": IMAGE,
            "command": ["sh", "-c", SERVER],
            "volumes": [f"{source}:/srv/{name}"],
            "working_dir": f"/srv/{name}",
            "stop_grace_period": "0s",
            "deploy": {"update_config": {"monitor": "1s"}, "restart_policy": {"condition": "any", "delay": "1s"}},
        }
        for name in SERVICES
    }
    return json.dumps({"services": services})


def apply(step: Step, side: UnderCompose | UnderPyswarm, source: str, cluster: Cluster) -> None:
    match step.action:
        case Action.AUTHOR:
            shell(side.folder / source, step.script)
        case Action.PROGRAM:
            side.execute(step.service, f"umask 022; {step.script}")
        case Action.CRASH:
            start = side.execute(step.service, "cat /tmp/start")
            with suppress(CommandFailed):  # the command may die with its container
                side.execute(step.service, "kill -9 $(cat /tmp/pid)")
            cluster.until(lambda: side.execute(step.service, "cat /tmp/start") not in ("", start), "a restart", 120)
        case Action.UP:
            side.up()
        case Action.DOWN:
            side.down()


def shell(folder: Path, script: str) -> None:
    subprocess.run(["sh", "-ec", f"umask 022; {script}"], cwd=folder, check=True)
