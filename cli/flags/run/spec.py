"""Build a standalone container's spec from all flags, including those that set several body fields."""

import posixpath
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.flags.env_file import parse_env_file
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.merge import Flags
from pyswarm.cli.flags.run.networks import network_fields, port_fields
from pyswarm.cli.flags.run.options import CREATE_OPTIONS, LIMITS, Json, body_fields
from pyswarm.cli.flags.values import parse_env, parse_mount
from pyswarm.common.docker_api.container_body.create import parse_create_request
from pyswarm.common.docker_api.field_tables import ULIMIT, to_json
from pyswarm.common.docker_api.host_config_fields import DEVICE, DEVICE_REQUEST
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.docker_api.mount_options import refuse_cluster_mounts
from pyswarm.common.specs.devices.device_text import parse_devices, parse_gpus
from pyswarm.common.specs.security_options import is_profile_path, name_and_value
from pyswarm.common.validation.host_settings import parse_ulimit
from pyswarm.common.values.units import parse_bytes, whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.model.states import MountType

STREAMS: Final = ("stdin", "stdout", "stderr")
_API_VERSION: Final = (1, 44)
_NUMBER_MAX: Final = 2**63 - 1
_RATES: Final = {
    "device_read_bps": "BlkioDeviceReadBps",
    "device_write_bps": "BlkioDeviceWriteBps",
    "device_read_iops": "BlkioDeviceReadIOps",
    "device_write_iops": "BlkioDeviceWriteIOps",
}


class Caller(Struct, frozen=True):
    """The context in which the command was run: environment, working directory, files and terminal."""

    environment: Mapping[str, str]
    directory: str
    read_text: Callable[[str], str]
    terminal_size: tuple[int, ...] = ()


def new_container(flags: Flags, image: str, command: Sequence[str], caller: Caller) -> tuple[StandaloneSpec, list[str]]:
    """Return the requested container's spec, and warnings. Raises InvalidArgument; file read errors propagate."""
    body = JsonObject(_body(flags, image, command, caller))
    spec, warnings = parse_create_request(body, name=flags["name"] or "", version=_API_VERSION)
    mounts = [
        replace(mount, source=_absolute_source(mount.source, caller)) if mount.type is MountType.BIND else mount
        for mount in map(parse_mount, flags["mount"])
    ]
    refuse_cluster_mounts(mounts)
    if any(mount.exclusive for mount in mounts):
        raise InvalidArgument(
            "the mount option exclusive is only supported for services",
            remedy="Remove it, or run the container as a service: `pyswarm service create`.",
        )
    container = replace(spec.container_spec, mounts=(*spec.container_spec.mounts, *mounts))
    return replace(spec, container_spec=container, as_sent=""), warnings


def _body(flags: Flags, image: str, command: Sequence[str], caller: Caller) -> Json:
    body = body_fields(CREATE_OPTIONS, flags)
    body |= {
        "Image": image,
        "Cmd": list(command) or None,
        "Env": list(parse_env([*_env_file_entries(flags["env_file"], caller), *flags["env"]], caller.environment)),
        "Labels": parse_labels([*_env_file_entries(flags["label_file"], caller), *flags["label"]]),
        "StdinOnce": "stdin" in attached_streams(flags) and flags["interactive"],
    }
    if sum(bool(flags[f"health_{kind}"]) for kind in ("cmd", "http", "tcp")) > 1:
        raise InvalidArgument(
            "--health-cmd, --health-http and --health-tcp conflict", remedy="Specify only one of them."
        )
    if flags["no_healthcheck"]:
        if "Healthcheck" in body:
            raise InvalidArgument("--no-healthcheck conflicts with --health-* options", remedy="Remove one of them.")
        body["Healthcheck"] = {"Test": ["NONE"]}
    for part in (network_fields(flags), port_fields(flags)):
        body["HostConfig"] |= part.pop("HostConfig")
        body |= part
    body["HostConfig"] |= _restart(flags) | _devices(flags) | _disks(flags) | _confinement(flags, caller)
    body["HostConfig"] |= _mounts(flags, caller) | {"ConsoleSize": list(caller.terminal_size)}
    return body


def update_body(flags: Flags) -> Json:
    """Return the request body for `container update`."""
    changed: Json = body_fields(LIMITS, flags)["HostConfig"]
    return changed | _restart(flags)


def attached_streams(flags: Flags) -> frozenset[str]:
    streams = frozenset(name.lower() for name in flags["attach"])
    if unknown := sorted(streams.difference(STREAMS)):
        raise InvalidArgument(f'invalid --attach stream "{unknown[0]}"', remedy="Use stdin, stdout or stderr.")
    if flags.get("detach"):
        if streams:
            raise InvalidArgument(
                "conflicting options: cannot specify both --attach and --detach", remedy="Remove one."
            )
        return frozenset()
    return (streams or frozenset(STREAMS[1:])) | ({"stdin"} if flags["interactive"] else set())


def _env_file_entries(files: Sequence[str], caller: Caller) -> list[str]:
    return [entry for file in files for entry in parse_env_file(file, caller.read_text(file))]


def _mounts(flags: Flags, caller: Caller) -> Json:
    volumes = (text.partition(":") for text in flags["volume"])
    return {
        "Binds": [f"{_absolute_source(source, caller)}:{rest}" if colon else source for source, colon, rest in volumes],
        "Tmpfs": dict(text.partition(":")[::2] for text in flags["tmpfs"]),
    }


def _absolute_source(source: str, caller: Caller) -> str:
    """A source that starts with a dot is a relative path, since no volume name does."""
    return posixpath.normpath(posixpath.join(caller.directory, source)) if source.startswith(".") else source


def _restart(flags: Flags) -> Json:
    if flags["restart"] is None:
        return {}
    name, colon, retries = flags["restart"].partition(":")
    count = whole_number(retries, maximum=_NUMBER_MAX) if colon else 0
    if count is None:
        raise InvalidArgument(f'invalid restart policy "{flags["restart"]}"', remedy="Use on-failure:TIMES.")
    return {"RestartPolicy": {"Name": name, "MaximumRetryCount": count}}


def _devices(flags: Flags) -> Json:
    devices, requests = parse_devices(flags["device"])
    return {
        "Devices": [to_json(device, DEVICE) for device in devices],
        "DeviceRequests": [to_json(item, DEVICE_REQUEST) for item in (*map(parse_gpus, flags["gpus"]), *requests)],
    }


def _disks(flags: Flags) -> Json:
    rates = {field: [_device_limit(flag, text, "Rate") for text in flags[flag]] for flag, field in _RATES.items()}
    weights = [_device_limit("blkio_weight_device", text, "Weight") for text in flags["blkio_weight_device"]]
    return rates | {"BlkioWeightDevice": weights}


def _device_limit(flag: str, text: str, field: str) -> Json:
    path, _, amount = text.rpartition(":")
    number = parse_bytes(amount) if path and flag.endswith("bps") else whole_number(amount, maximum=_NUMBER_MAX)
    if number is None or not path.startswith("/dev/"):
        raise InvalidArgument(f'invalid --{flag.replace("_", "-")} "{text}"', remedy="Use /dev/DEVICE:NUMBER.")
    return {"Path": path, field: number}


def _confinement(flags: Flags, caller: Caller) -> Json:
    limits = {limit.name: limit for limit in map(parse_ulimit, flags["ulimit"])}
    return {
        "SecurityOpt": [_with_profile(option, caller) for option in flags["security_opt"]] or None,
        "Ulimits": [to_json(limit, ULIMIT) for limit in limits.values()] or None,
    }


def _with_profile(option: str, caller: Caller) -> str:
    name, value = name_and_value(option)
    is_file = name == "seccomp" and value != "builtin" and is_profile_path(value)
    return f"seccomp={caller.read_text(value)}" if is_file else option
