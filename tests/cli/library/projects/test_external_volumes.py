"""`down -v` spares a volume that the stack mounts but did not create, also without the project's file."""

from types import SimpleNamespace

from lib.specs.builders import a_service_spec

from pyswarm.cli.library.projects.volumes.external_volumes import deletable_volumes
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.states import MountType


def test_a_volume_that_is_mounted_without_the_stacks_label_is_spared() -> None:
    spec = a_service_spec(container=ContainerSpec("db:1", mounts=(Mount(MountType.VOLUME, "shared", "/data"),)))
    shared, own = SimpleNamespace(name="shared"), SimpleNamespace(name="shop_old")
    assert deletable_volumes([shared, own], None, removed=[spec], remaining=[]) == [own]
