"""The empty Docker image of the containers that hold volumes and read secrets. It is imported, never pulled."""

from contextlib import suppress
from typing import Final

from pyswarm.deploy.migrate.machines import Machine
from pyswarm.deploy.migrate.plan.records import HOLDER_LABEL
from pyswarm.proto.errors import NotFound
from pyswarm.worker.docker.engine.errors import EngineConflict

HELPER_LABELS: Final = {HOLDER_LABEL: "true"}
"""The inventory leaves out containers and services with this label."""

_NAME: Final = "localhost/pyswarm-migrate"
_EMPTY_TAR: Final = bytes(1024)
_PROGRAM_FOLDERS_SCRIPT: Final = "for d in /bin /lib /lib64 /usr; do if [ -d $d ]; then echo $d; fi; done"


async def import_helper_image(machine: Machine) -> str:
    """Return the image's id. Swarm tries to pull an image that is given by name, but not one given by id."""
    action = f"import the empty image {_NAME}"
    with suppress(NotFound):
        return (await machine.engine.get(f"/images/{_NAME}/json", action=action)).text("Id")
    query = {"fromSrc": "-", "repo": _NAME, "tag": "latest"}
    async with machine.engine.stream("POST", "/images/create", action=action, query=query, body=_EMPTY_TAR) as progress:
        await progress.read()
    return (await machine.engine.get(f"/images/{_NAME}/json", action=action)).text("Id")


async def program_mounts(machine: Machine) -> list[dict[str, object]]:
    """Return the mounts with which a container of the empty image can run the machine's own programs."""
    folders = await machine.run("sh", "-c", _PROGRAM_FOLDERS_SCRIPT, action="list the program directories")
    return [{"Type": "bind", "Source": path, "Target": path, "ReadOnly": True} for path in folders.decode().split()]


async def remove_helper_image(machine: Machine) -> None:
    """Remove the image, unless a container still uses it."""
    with suppress(NotFound, EngineConflict):
        await machine.engine.call("DELETE", f"/images/{_NAME}", action=f"remove image {_NAME}")
