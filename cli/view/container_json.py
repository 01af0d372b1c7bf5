"""`container inspect`: what the runtime tells of a container, under the names that Docker gives it."""

from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.cli.view.facts import rfc3339
from pyswarm.cli.view.volumes import StoredVolume
from pyswarm.proto.model.resources import PIDS_MAX
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2

Json = dict[str, Any]


def container_json(
    container: pb.Container, *, name: str, state: str, volumes: Sequence[StoredVolume], image: Mapping[str, Any]
) -> Json:
    """Return what `container inspect` prints. `state` is Docker's word for it, `volumes` are the node's;
    `image` is what the image's config says where the container's own says nothing."""
    config = container.config
    own = {text.partition("=")[0] for text in config.env}
    inherited = [text for text in image.get("Env") or () if text.partition("=")[0] not in own]
    return {
        "Id": container.id,
        "Created": rfc3339(container.created_at),
        "Path": container.command[0] if container.command else "",
        "Args": list(container.command[1:]),
        "State": _state(container, state),
        "Image": container.image_id,
        "Name": f"/{name}",
        "HostConfig": _host_config(container),
        "Mounts": _mounts(container, volumes),
        "Config": {
            "Hostname": config.hostname,
            "User": config.user or image.get("User", ""),
            "Tty": config.tty,
            "OpenStdin": config.open_stdin,
            "Env": [*config.env, *inherited],
            "Cmd": list(config.args) or (image.get("Cmd") or [] if not config.entrypoint else []),
            "Image": config.image,
            "WorkingDir": config.dir or image.get("WorkingDir", ""),
            "Entrypoint": list(config.entrypoint) or image.get("Entrypoint") or [],
            "Labels": {**(image.get("Labels") or {}), **config.labels},
            "StopSignal": config.stop_signal,
            "StopTimeout": config.stop_grace_period_seconds,
        },
        "NetworkSettings": {"IPAddress": own_address(config), "SandboxKey": config.network_namespace},
    }


def _state(container: pb.Container, state: str) -> Json:
    told: Json = {
        "Status": state,
        "Running": state in ("running", "paused"),
        "Paused": state == "paused",
        "OOMKilled": container.oom_killed,
        "Pid": container.pid if state in ("running", "paused") else 0,
        "ExitCode": container.exit_code,
        "Error": container.error,
        "StartedAt": rfc3339(container.started_at),
        "FinishedAt": rfc3339(container.finished_at),
    }
    if container.HasField("health"):
        health = container.health
        told["Health"] = {
            "Status": health.status,
            "FailingStreak": health.failing_streak,
            "Log": [{"Output": health.output}] if health.output else [],
        }
    return told


def _host_config(container: pb.Container) -> Json:
    config, limits = container.config, container.limits
    return {
        "NanoCpus": limits.nano_cpus,
        "Memory": limits.memory_bytes,
        "PidsLimit": limits.pids if limits.pids < PIDS_MAX else 0,
        "LogConfig": {"Type": config.log_driver.name or "json-file", "Config": dict(config.log_driver.options)},
        "CapAdd": list(config.capability_add),
        "CapDrop": list(config.capability_drop),
        "GroupAdd": list(config.groups),
        "Dns": list(config.dns_servers),
        "DnsOptions": list(config.dns_options),
        "DnsSearch": list(config.dns_search),
        "ExtraHosts": list(config.extra_hosts),
        "Init": config.init,
        "OomScoreAdj": config.oom_score_adj,
        "ReadonlyRootfs": config.read_only,
        "SecurityOpt": ["no-new-privileges=false"] if config.new_privileges else [],
        "Sysctls": dict(config.sysctls),
        "Ulimits": [{"Name": limit.name, "Soft": limit.soft, "Hard": limit.hard} for limit in config.ulimits],
    }


def _mounts(container: pb.Container, volumes: Sequence[StoredVolume]) -> list[Json]:
    """Those that were asked for, then the volumes that the image declares."""
    named = {volume.name: volume for volume in volumes if not volume.target}
    own = {volume.target: volume for volume in volumes if volume.target and container.id in volume.containers}
    told = [
        _mount(mount, named.get(mount.source) if mount.source else own.pop(mount.target, None))
        for mount in container.config.mounts
    ]
    declared = (types_pb2.Mount(type=types_pb2.VOLUME, target=target) for target in own)
    return [*told, *(_mount(mount, own[mount.target]) for mount in declared)]


def _mount(mount: types_pb2.Mount, volume: StoredVolume | None) -> Json:
    told: Json = {
        "Type": types_pb2.MountType.Name(mount.type).lower(),
        "Source": mount.source,
        "Destination": mount.target,
        "RW": not mount.read_only,
    }
    if mount.type != types_pb2.VOLUME:
        return told
    name, directory = (mount.source, "") if volume is None else (volume.name, volume.directory)
    driver = (volume.driver if volume is not None else "") or "local"
    return {**told, "Name": name, "Source": directory, "Driver": driver}


def own_address(config: pb.ContainerConfig) -> str:
    """Return the address that the container's own name leads to: a task is given it with its network."""
    named = (host.partition(":") for host in config.extra_hosts)
    return next((address for name, _, address in reversed([*named]) if name == config.hostname), "")
