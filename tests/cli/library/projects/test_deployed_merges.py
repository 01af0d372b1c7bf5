"""A one-off job, or a service that `--no-recreate` adds, changes no file under a running service."""

import pytest
from lib.specs.builders import a_service_spec

from pyswarm.cli.library.projects.deployed_merges import deployed_merges
from pyswarm.cli.library.projects.deployed_mounts import DeployedMounts
from pyswarm.cli.library.projects.mounts.model import Merge, MountPlan
from pyswarm.cli.records import ServiceRow
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import MountType

KEY = ("shop_dir", "")


def row(image: str, *, running: int = 1, subpath: str = "") -> ServiceRow:
    mount = Mount(MountType.VOLUME, "shop_dir", "/app", subpath=subpath, merge_image=image)
    spec = a_service_spec("shop_web", container=ContainerSpec("web:1", mounts=(mount,)))
    return ServiceRow(Service("s1", spec=spec), running=running, desired=running)


@pytest.mark.parametrize(
    ("rows", "expected"),
    [
        pytest.param([], None, id="nothing is deployed"),
        pytest.param([row("in-volume")], "in-volume", id="as deployed"),
        pytest.param([row("older")], "", id="another service has merged since"),
        pytest.param([row("newer", running=0)], "newer", id="deployed with no replicas"),
        pytest.param([row("in-volume", subpath="src")], "", id="only a part is deployed"),
    ],
)
def test_the_image_that_replaces_the_local_files(rows: list[ServiceRow], expected: str | None):
    plan = MountPlan(None, merges={KEY: Merge(".", "local")})
    deployed = DeployedMounts(merged={KEY: frozenset({"in-volume"})})
    assert deployed_merges(plan, rows, deployed).get("local") == expected
