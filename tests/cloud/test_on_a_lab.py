"""`pyswarm deploy` with the provider lab: real daemons through up, scale, upgrade and down."""

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm.cli.main import cli
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.machines import lab as provider

pytestmark = [pytest.mark.cloud, pytest.mark.e2e, pytest.mark.timeout(900)]

NAME = f"d{os.getpid():x}"


@pytest.fixture
def labs(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("d")
    monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(folder / "deployments"))
    monkeypatch.setattr(provider, "LABS", folder / "l")
    yield folder / "l"
    for name in Lab.names(folder / "l"):
        Lab.load(name, labs=folder / "l").down()


@pytest.fixture
def run_deploy(labs: Path) -> Callable[..., str]:
    def run(line: str, *, status: int = 0) -> str:
        done = CliRunner().invoke(cli, ["deploy", *line.split(), "--name", NAME], catch_exceptions=False)
        assert done.exit_code == status, done.output
        return done.output

    return run


def test_refuses_a_lab_that_belongs_to_no_deployment(run_deploy: Callable[..., str], labs: Path):
    Lab.create(NAME, managers=1, workers=0, labs=labs)
    assert "was not created by `pyswarm deploy`" in run_deploy("up lab", status=1)


def test_up_scale_upgrade_and_down(run_deploy: Callable[..., str], labs: Path):
    def starts(host: str) -> int:
        return (labs / NAME / "hosts" / host / "var/log/pyswarm/pyswarmd.log").read_text().count("supervising")

    run_deploy("up lab --managers 1 --workers 2")
    Lab.load(NAME, labs=labs).kill("w2")
    assert "the machine is stopped" in run_deploy("status", status=1)
    assert "w2: booting" in run_deploy("up lab")
    run_deploy("scale --remove w1 --yes")
    run_deploy("scale --managers 3")
    assert list(Lab.load(NAME, labs=labs).hosts) == ["m1", "m2", "m3", "w2"]

    before = {host: starts(host) for host in ("m1", "m2", "m3", "w2")}
    run_deploy("upgrade")
    assert {host: starts(host) - 1 for host in before} == before

    Lab.load(NAME, labs=labs).kill("m1")
    run_deploy("scale --managers 1 --yes")
    rows = [json.loads(line) for line in run_deploy("status --format json").splitlines() if line.startswith("{")]
    assert [(row["Role"], row["Ready"]) for row in rows] == [("leader", True), ("worker", True)]
    run_deploy("down --yes")
    assert Lab.names(labs) == []
