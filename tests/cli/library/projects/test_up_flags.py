"""The decisions behind `up --scale`, `--no-recreate` and `--renew-anon-volumes`."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from pyswarm.cli.commands.compose.up import up
from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.library.projects.loading import ProjectOptions, load_project
from pyswarm.cli.library.projects.mounts import DeployedMounts
from pyswarm.cli.library.projects.pipeline import translate_project
from pyswarm.cli.library.projects.replicas import kept_specs, with_scale
from pyswarm.cli.library.projects.volumes.image_volumes import Origins, replica_volumes
from pyswarm.cli.library.projects.volumes.renewed_volumes import Generations
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.spec import Mount, ServiceSpec, mounts_of
from pyswarm.proto.model.states import MountType

PROJECT = """\
name: shop
services:
  web: {image: registry.test/web, scale: 2, volumes: [/state, "named:/named"]}
  agent: {image: registry.test/agent, deploy: {mode: global}}
volumes: {named: }
"""


@pytest.fixture
def project(tmp_path: Path) -> Project:
    (tmp_path / "compose.yaml").write_text(PROJECT)
    return load_project(ProjectOptions(files=(str(tmp_path / "compose.yaml"),)))


def web_of(project: Project) -> ServiceSpec:
    return next(spec for spec in translate_project(project, DeployedMounts()).stack.services if spec.name == "shop_web")


def test_the_last_scale_overrides_the_file(project: Project):
    assert web_of(with_scale(project, ["web=5", "web=0"])).mode.replicated.replicas == 0


@pytest.mark.parametrize(
    ("argument", "message"),
    [("web", "invalid"), ("web=-1", "invalid"), ("web=²", "invalid"), ("wbe=1", "no such"), ("agent=2", "global")],
)
def test_a_bad_scale_is_refused(project: Project, argument: str, message: str):
    with pytest.raises(SwarmError, match=message):
        with_scale(project, [argument])


def test_a_kept_service_takes_only_the_new_number_of_replicas(project: Project):
    old, new = web_of(project), web_of(with_scale(project, ["web=1"]))
    kept = kept_specs([new], {old.name: old})[old.name]
    assert (kept.mode, kept.task_template) == (new.mode, old.task_template)
    assert kept_specs([new], {}) == {}


@pytest.mark.parametrize("flag", ["--force-recreate", "-V"])
def test_no_recreate_conflicts_with_flags_that_recreate(flag: str):
    result = CliRunner().invoke(up, ["--no-recreate", flag], obj=Settings.__new__(Settings))
    assert (result.exit_code, "cannot be combined" in result.output) == (2, True)


@pytest.mark.parametrize(
    ("mounted", "existing", "is_renewed", "expected"),
    [
        (None, [], True, ""),
        ("", [""], True, ".2"),
        (".2", ["", ".2"], False, ".2"),
        ("", ["", ".2"], False, ""),  # the renewal was rolled back
        ("", ["", ".2"], True, ".3"),
        (None, ["", ".9", ".10"], False, ".10"),  # after `down`
    ],
)
def test_the_generation_of_an_anonymous_volume(
    project: Project, mounted: str | None, existing: list[str], is_renewed: bool, expected: str
):
    spec = web_of(project)
    (name,) = replica_volumes(spec, Origins())
    stem, _, slot = name.rpartition("-")
    mounts = () if mounted is None else (Mount(MountType.VOLUME, f"{stem}{mounted}-{slot}", "/state"),)
    deployed = DeployedMounts(frozenset(f"{stem}{suffix}-1" for suffix in existing), mounts)
    result = Generations(deployed, [spec.name] * is_renewed).apply(spec, [name])
    assert [mount.source for mount in mounts_of(result.task_template)] == [f"{stem}{expected}-{slot}", "shop_named"]
