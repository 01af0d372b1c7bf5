"""The empty Docker image that is imported, never pulled, and the migration's own containers, which use it."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.deploy.migrate.machines import Machine
from pyswarm.deploy.migrate.plan.records import HOLDER_LABEL
from pyswarm.proto.errors import NotFound, SwarmError
from pyswarm.worker.docker.engine.errors import EngineConflict

HELPER_LABELS: Final = {HOLDER_LABEL: "true"}
"""The inventory leaves out containers and services with this label."""

_NAME: Final = "localhost/pyswarm-migrate"
_SLEEP_SECONDS: Final = 2**31 - 1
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


async def create_helper(machine: Machine, name: str, config: Mapping[str, object], labels: Mapping[str, str]) -> None:
    """Create a container of the empty image, unless the name is in use."""
    body = {"Image": await import_helper_image(machine), "Labels": HELPER_LABELS | dict(labels), **config}
    with suppress(EngineConflict):
        await machine.engine.call(
            "POST", "/containers/create", action=f"create {name}", query={"name": name}, body=body
        )


async def create_sleeper(
    machine: Machine, name: str, labels: Mapping[str, str], mounts: Sequence[Mapping[str, object]] = ()
) -> None:
    """Create and start a container that does nothing, unless one with that name runs. No prune deletes it."""
    with suppress(NotFound):
        inspect = await machine.engine.get(f"/containers/{name}/json", action=f"find container {name}")
        if inspect.inner("State").flag("Running") or HOLDER_LABEL not in inspect.inner("Config").text_map("Labels"):
            return
    config = {
        "Cmd": ["/bin/sleep", str(_SLEEP_SECONDS)],
        # Otherwise `docker exec NAME sh -c 'pg_dump | gzip'` in a guard would succeed, with the machine's programs.
        "Env": ["PATH=/switched-to-pyswarm"],
        "User": "65534:65534",
        "StopSignal": "SIGKILL",  # as process 1, `sleep` would ignore SIGTERM and delay every shutdown
        "HostConfig": {
            "Mounts": [*mounts, *await program_mounts(machine)],
            "RestartPolicy": {"Name": "always"},
            "NetworkMode": "none",
            "ReadonlyRootfs": True,
            "CapDrop": ["ALL"],
            "SecurityOpt": ["no-new-privileges"],
            "LogConfig": {"Type": "none"},
        },
    }
    await create_helper(machine, name, config, labels)
    try:
        await machine.engine.call("POST", f"/containers/{name}/start", action=f"start container {name}")
    except SwarmError as error:  # it must not prevent `back`, and a stopped holder still stops a volume prune
        echo_warnings([f"do not run `docker system prune` on {machine.name}, or data may be lost: {error.message}"])


async def program_mounts(machine: Machine) -> list[dict[str, object]]:
    """Return the mounts with which a container of the empty image can run the machine's own programs."""
    folders = await machine.run("sh", "-c", _PROGRAM_FOLDERS_SCRIPT, action="list the program directories")
    return [{"Type": "bind", "Source": path, "Target": path, "ReadOnly": True} for path in folders.decode().split()]


async def remove_helper_image(machine: Machine) -> None:
    """Remove the image, unless a container still uses it."""
    with suppress(NotFound, EngineConflict):
        await machine.engine.call("DELETE", f"/images/{_NAME}", action=f"remove image {_NAME}")
