"""The managers refuse a new bind mount of a database file without its directory."""

import pytest
from lib.worlds.volume_world import VolumeWorld, mounting
from msgspec.structs import replace

from pyswarm.manager.store.changes import Update
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import Mount
from pyswarm.proto.model.states import MountType

ALONE = Mount(MountType.BIND, "/srv/app.sqlite3", "/app/app.sqlite3")
DIRECTORY = Mount(MountType.BIND, "/srv/graph.db", "/data")


def test_a_new_mount_is_refused() -> None:
    world = VolumeWorld()
    with pytest.raises(InvalidArgument, match=r"/srv/app\.sqlite3 is a database file in a mount of its own"):
        world.create(mounting(ALONE))

    world.create(mounting(DIRECTORY, replace(ALONE, read_only=True)))
    with pytest.raises(InvalidArgument, match="database file"):
        world.update(mounting(DIRECTORY, ALONE))


def test_a_service_that_has_such_a_mount_can_still_be_updated() -> None:
    world = VolumeWorld()
    world.create(mounting(DIRECTORY))
    service = world.service("db")
    spec = replace(service.spec, task_template=mounting(ALONE).task_template)
    world.apply([Update(replace(service, spec=spec))])

    world.update(replace(spec, labels={"team": "shop"}))
    assert world.service("db").spec.labels == {"team": "shop"}
