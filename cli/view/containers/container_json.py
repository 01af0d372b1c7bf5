"""`container inspect` for a task's container: Docker's format, except for fields that scripts expect in another form.

The id is the task's, times have six fractional digits, and lists are empty rather than null.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.cli.view.volumes.local_volumes import StoredVolume
from pyswarm.common.docker_api.container_json import inspect_json
from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.local_pb2 import StandaloneContainer

Json = dict[str, Any]

_LISTS = {
    "Config": ("Env", "Cmd", "Entrypoint"),
    "HostConfig": ("CapAdd", "CapDrop", "GroupAdd", "Dns", "DnsOptions", "DnsSearch", "ExtraHosts", "Ulimits"),
}


def standalone_json(message: pb.Container, record: StandaloneContainer, image: Mapping[str, Any]) -> dict[str, Any]:
    """A standalone container is shown exactly as Docker's API shows it."""
    return inspect_json(ContainerView(message, record), image)


def container_json(
    container: pb.Container, *, name: str, state: str, volumes: Sequence[StoredVolume], image: Mapping[str, Any]
) -> Json:
    """Return the output of `container inspect`.

    `state` is Docker's name for the state, `volumes` are the node's, and `image` is the image's config, which supplies
    defaults.
    """
    config, result = container.config, inspect_json(ContainerView(container), image)
    for part, fields in _LISTS.items():
        result[part] |= {field: result[part][field] or [] for field in fields}
    result |= {"Id": container.id, "Name": f"/{name}", "Created": rfc3339_micros(container.created_at)}
    result["Mounts"] = _mounts(container, volumes)
    result["State"] |= {
        "Status": state,
        "StartedAt": rfc3339_micros(container.started_at),
        "FinishedAt": rfc3339_micros(container.finished_at),
    }
    result["Config"] |= {"StopSignal": config.stop_signal, "StopTimeout": config.stop_grace_period_seconds}
    host = result["HostConfig"]
    options = [option for option in host["SecurityOpt"] or () if option != "no-new-privileges"]
    host |= {
        "PidsLimit": host["PidsLimit"] or 0,
        "Init": config.init,
        "Sysctls": dict(config.sysctls),
        "SecurityOpt": [*options, *(["no-new-privileges=false"] if config.new_privileges else ())],
    }
    result["NetworkSettings"] |= {"IPAddress": own_address(config), "SandboxKey": config.network_namespace}
    return result


def _mounts(container: pb.Container, volumes: Sequence[StoredVolume]) -> list[Json]:
    """Return the requested mounts, then the volumes that the image declares."""
    named = {volume.name: volume for volume in volumes if not volume.target}
    anonymous = {volume.target: volume for volume in volumes if volume.target and container.id in volume.containers}
    requested = [
        _mount(mount, named.get(mount.source) if mount.source else anonymous.pop(mount.target, None))
        for mount in container.config.mounts
    ]
    declared = (types_pb2.Mount(type=types_pb2.VOLUME, target=target) for target in anonymous)
    return [*requested, *(_mount(mount, anonymous[mount.target]) for mount in declared)]


def _mount(mount: types_pb2.Mount, volume: StoredVolume | None) -> Json:
    result: Json = {
        "Type": "task" if mount.is_task_volume else types_pb2.MountType.Name(mount.type).lower(),
        "Source": mount.source,
        "Destination": mount.target,
        "RW": not mount.read_only,
    }
    if mount.is_image:
        return {**result, "Type": "image", "RW": mount.writable}
    if mount.type != types_pb2.VOLUME:
        return result
    name, directory = (mount.source, "") if volume is None else (volume.name, volume.directory)
    driver = (volume.driver if volume is not None else "") or "local"
    return {**result, "Name": name, "Source": directory, "Driver": driver}


def own_address(config: pb.ContainerConfig) -> str:
    """Return the address that the container's hostname resolves to; a task gets it with its network."""
    hosts = (host.partition(":") for host in config.extra_hosts)
    return next((address for name, _, address in reversed([*hosts]) if name == config.hostname), "")
