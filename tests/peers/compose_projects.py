"""Plan public Compose projects with `pyswarm up --dry-run` on a lab, and compare each plan with Compose's result.

compose_projects.tsv lists the projects, and says how to get them. Nothing in them is changed, built or run. The command
and the manager are real; only the two calls that ask a registry about an image are replaced.

    python tests/peers/compose_projects.py FOLDER                   # exits with 1 if an aim is missed
    python tests/peers/compose_projects.py FOLDER --show wordpress  # print the plans of the matching projects
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import AsyncMock, patch

sys.path.insert(0, str(Path(__file__).parents[1]))


# isort: split
from click.testing import CliRunner
from lib.labs.cluster import Cluster
from lib.labs.laptop import Laptop
from peers.compose_comparison import differences
from peers.docker_api import clients

from pyswarm.cli.main import cli
from pyswarm.common.clients.stored_logins import StoredLogins
from pyswarm.deploy.lab.lab import running_lab
from pyswarm.proto.v1 import runtime_pb2

COMPOSE = clients.PROGRAMS["29"].with_name("docker-compose")
EXAMPLES = "docker/awesome-compose"
EXAMPLES_SHARE_MIN = 37 / 39
OTHERS_SHARE_MIN = 0.95
TOTAL_SHARE_MIN = 0.95
MEDIAN_WARNINGS_MAX = 1
_OBSTACLE = re.compile(r"(will|may) fail to start|will wait|no node fits")


class Entry(NamedTuple):
    """A line of compose_projects.tsv."""

    repository: str
    commit: str
    directory: str
    options: str
    preparation: str

    def __str__(self) -> str:
        return f"{self.directory} {self.options}".strip()


class Run(NamedTuple):
    """`plan` is None if `up` refused the project. `text` is what a user would read."""

    plan: dict[str, Any] | None
    text: str


class Outcome(NamedTuple):
    entry: Entry
    admin: Run
    operator: Run
    differences: Sequence[str]

    @property
    def matches(self) -> bool:
        return self.admin.plan is not None and not self.differences and not self.obstacles

    @property
    def obstacles(self) -> list[str]:
        """What the plan says will keep a service from starting."""
        plan = self.admin.plan or {"warnings": [], "services": []}
        reasons = (reason for service in plan["services"] for reason in service["reasons"])
        return [text for text in (*plan["warnings"], *reasons) if _OBSTACLE.search(text)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, help="the folder with the checked-out repositories")
    parser.add_argument("words", nargs="*", help="only the projects whose directory contains one of these")
    parser.add_argument("--show", action="store_true", help="print every plan, and why an operator is refused")
    parser.add_argument("--credentials", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    lines = Path(__file__).with_suffix(".tsv").read_text().splitlines()
    entries = [Entry(*line.split("\t")) for line in lines if not line.startswith("#")]
    entries = [entry for entry in entries if any(word in entry.directory for word in options.words or [""])]
    folder = options.folder.resolve()
    if not entries:
        parser.error("no project's directory contains one of these words")
    if missing := [entry.directory for entry in entries if not (folder / entry.directory).is_dir()]:
        parser.error(f"{folder} lacks {', '.join(missing)}: see {Path(__file__).with_suffix('.tsv')}")
    if options.credentials is None:
        if not COMPOSE.exists():
            clients.install()
        return _run_on_lab()
    credentials = json.loads(options.credentials.read_text())
    return _report([_check(entry, folder, credentials) for entry in entries], shows_plans=options.show)


def _run_on_lab() -> int:
    """Run this script again on a lab's network, which has no route out, with a clean environment."""
    with (
        tempfile.TemporaryDirectory(prefix="compose-") as scratch,
        running_lab(f"c{os.getpid():x}", managers=1, workers=0, labs=Path(scratch, "labs")) as lab,
    ):
        scopes = {"admin": ["--role=admin"], "operator": ["--role=operator", "--ports=1-65535"]}
        scopes["operator"] += [f"--stack={start}*" for start in "abcdefghijklmnopqrstuvwxyz"]
        credentials = {
            role: Cluster(lab).pyswarm("user", "create", f"test-{role}", *scope, "--credentials").strip()
            for role, scope in scopes.items()
        }
        path = Path(scratch, "credentials.json")
        path.write_text(json.dumps(credentials))
        command = lab.switch.command(sys.executable, *sys.argv, f"--credentials={path}")
        return subprocess.run(command, env=Laptop(lab, Path(scratch, "home")).environment, check=False).returncode


def _check(entry: Entry, folder: Path, credentials: dict[str, str]) -> Outcome:
    directory, options = folder / entry.directory, entry.options.split()
    with chdir(directory), patch.dict(os.environ, PWD=str(directory)):
        config = subprocess.run([COMPOSE, *options, "config", "--format=json"], capture_output=True, check=False)
        if config.returncode:
            sys.exit(f"Compose refuses {entry}; is it prepared ({entry.preparation})?\n{config.stderr.decode()}")
        admin, operator = (_plan(options, credentials[role]) for role in ("admin", "operator"))
    if admin.plan is None:
        return Outcome(entry, admin, operator, ())
    lines = differences(json.loads(config.stdout), admin.plan, directory=directory, home=Path.home())
    return Outcome(entry, admin, operator, lines)


def _plan(options: Sequence[str], credentials: str) -> Run:
    digest = "sha256:" + "1" * 64
    image = runtime_pb2.RemoteImage(digest=digest, volumes=runtime_pb2.ImageVolumes())
    with (
        patch.object(StoredLogins, "resolve_on_leader", AsyncMock(return_value=digest)),
        patch.object(StoredLogins, "describe_on_leader", AsyncMock(return_value=image)),
    ):
        words = ["up", *options, "--dry-run", "--format=json"]
        result = CliRunner().invoke(cli, words, env={"PYSWARM_CREDENTIALS": credentials}, catch_exceptions=False)
    return Run(json.loads(result.stdout) if result.exit_code == 0 else None, result.stderr)


def _report(outcomes: Sequence[Outcome], *, shows_plans: bool) -> int:
    for outcome in outcomes:
        if outcome.admin.plan is None:
            print(f"REFUSED {outcome.entry}\n{outcome.admin.text}")
            continue
        if outcome.differences:
            print(f"DIFFERENT {outcome.entry}", *outcome.differences, sep="\n  ", end="\n\n")
        if outcome.obstacles:
            print(f"WOULD NOT START {outcome.entry}", *outcome.obstacles, sep="\n  ", end="\n\n")
        if shows_plans:
            print(f"PLAN {outcome.entry}\n{outcome.admin.text}")
        if shows_plans and outcome.operator.plan is None:
            print(f"REFUSED TO THE OPERATOR {outcome.entry}\n{outcome.operator.text}")
    is_met = True
    for title, share_min in ((EXAMPLES, EXAMPLES_SHARE_MIN), ("others", OTHERS_SHARE_MIN)):
        group = [outcome for outcome in outcomes if (outcome.entry.repository == EXAMPLES) == (title == EXAMPLES)]
        matching = sum(outcome.matches for outcome in group)
        print(
            f"{title}: {matching} of {len(group)} planned as by Compose, "
            f"{sum(bool(outcome.differences) for outcome in group)} with differences, "
            f"{sum(bool(outcome.obstacles) for outcome in group)} that would not start, "
            f"{sum(outcome.admin.plan is None for outcome in group)} refused; "
            f"{sum(outcome.operator.plan is not None for outcome in group)} planned for a scoped operator"
        )
        is_met &= not group or matching / len(group) >= share_min
    starting = sum(outcome.matches for outcome in outcomes)
    print(f"would start: {starting} of {len(outcomes)} ({starting / len(outcomes):.1%})")
    is_met &= starting / len(outcomes) >= TOTAL_SHARE_MIN
    warnings = [len(outcome.admin.plan["warnings"]) for outcome in outcomes if outcome.admin.plan] or [0]
    print(f"warnings: median {statistics.median(warnings):g}, at most {max(warnings)}")
    return 0 if is_met and statistics.median(warnings) <= MEDIAN_WARNINGS_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
