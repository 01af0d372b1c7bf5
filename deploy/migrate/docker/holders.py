"""Running containers that keep Docker from deleting the volumes that pyswarm has borrowed.

A stopped container would do for `docker volume prune`, but `docker system prune` deletes stopped containers first.
"""

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.docker.helper_image import create_sleeper, remove_helper_image
from pyswarm.deploy.migrate.machines import Machine
from pyswarm.deploy.migrate.plan.records import HOLDER_LABEL
from pyswarm.proto.errors import NotFound

_PREFIX: Final = "pyswarm-holds-"


async def hold(machine: Machine, name: str) -> None:
    """Create and start the holder of Docker's volume, unless it runs. Raises NotFound if there is no such volume."""
    # Creating a container would also create a volume that has vanished since the inventory, empty.
    await machine.engine.get(f"/volumes/{name}", action=f"find volume {name}")
    mount = {"Type": "volume", "Source": name, "Target": "/data", "ReadOnly": True, "VolumeOptions": {"NoCopy": True}}
    await create_sleeper(machine, _PREFIX + name, {}, [mount])


async def remove_holders(machine: Machine, docker_names: Iterable[str]) -> None:
    for name in docker_names:
        with suppress(NotFound):
            path = f"/containers/{_PREFIX}{name}"
            await machine.engine.call("DELETE", path, action=f"release volume {name}", query={"force": "1"})
    await remove_helper_image(machine)


async def holder_names(machine: Machine) -> list[str]:
    query = {"all": "1", "filters": json.dumps({"label": [HOLDER_LABEL]})}
    containers = await machine.engine.get_list("/containers/json", action="list the containers", query=query)
    names = (name.removeprefix("/") for container in containers for name in container.texts("Names"))
    return sorted(name for name in names if name.startswith(_PREFIX))


async def running_containers(machine: Machine, **filters: list[str]) -> list[JsonObject]:
    """List Docker's running containers, apart from the migration's own."""
    query = {"filters": json.dumps(filters)}
    containers = await machine.engine.get_list("/containers/json", action="list the containers", query=query)
    return [container for container in containers if HOLDER_LABEL not in container.text_map("Labels")]
