"""Parse the body of `POST /containers/create`: `Config`, and the `HostConfig` fields that no sibling module handles."""

import json
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.docker_api.container_body.endpoints import endpoints_of, exposed_ports, port_bindings
from pyswarm.common.docker_api.container_body.limits import limit_warnings, limits_of, restart_of, tuning_of
from pyswarm.common.docker_api.container_body.mounts import mounts_of
from pyswarm.common.docker_api.field_tables import HEALTHCHECK, ULIMIT, from_json
from pyswarm.common.docker_api.host_config_fields import CONFINEMENT, DEVICE_REQUEST
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.security_options import SecurityOptions, parse_security_options
from pyswarm.common.specs.storage.storage_options import parse_layer_limit
from pyswarm.common.validation.host_settings import parse_host
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import (
    AUTO,
    MASKED_PATHS,
    OF_THE_NODE,
    READONLY_PATHS,
    Confinement,
    Device,
    DeviceRequest,
    Tuning,
)
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig, LogDriver, Ulimit
from pyswarm.proto.model.standalone import StandaloneSpec

Version = tuple[int, int]

RUNTIMES: Final = ("runc", "io.containerd.runc.v2", "pyswarm")
"""Names that all select pyswarm's only runtime."""
DEFAULT_GRACE_SECONDS: Final = 10
ATTACH_FIELDS: Final = ("AttachStdin", "AttachStdout", "AttachStderr")
"""These only record which streams the client attaches to at start; the node ignores them."""
_UNSUPPORTED_FIELDS: Final = {
    "Cgroup": ("HostConfig.Cgroup is not supported", "Give both containers the same CgroupParent."),
    "IOMaximumIOps": (
        "Invalid QoS settings: linux does not support configuration of maximum IOPs",
        "Leave out IOMaximumIOps, and use --device-write-iops.",
    ),
    "IOMaximumBandwidth": (
        "Invalid QoS settings: linux does not support configuration of maximum bandwidth",
        "Leave out IOMaximumBandwidth, and use --device-write-bps.",
    ),
}


def parse_create_request(body: JsonObject, *, name: str, version: Version) -> tuple[StandaloneSpec, list[str]]:
    """Return the requested container, and warnings. Raises InvalidArgument."""
    if not body.text("Image"):
        message = "no image was specified" if body else "Config cannot be empty in order to create a container"
        raise InvalidArgument(message, remedy="Set the Image field.")
    host = body.inner("HostConfig")
    _refuse_unsupported(host)
    for member in ATTACH_FIELDS:
        body.flag(member)
    body.flag("ArgsEscaped")  # validated only: it applies to Windows, and inspect echoes it
    body.texts("OnBuild")  # validated only: a later `commit` reads it
    endpoints, ports, warnings = endpoints_of(body, version), port_bindings(host), limit_warnings(host, version)
    is_host_network = endpoints[0].network == OF_THE_NODE
    if ports and is_host_network:
        warnings.append("Published ports are discarded when using host network mode")
    restart, log = restart_of(host), host.inner("LogConfig")
    if host.flag("AutoRemove") and restart.name not in ("", "no"):
        raise InvalidArgument("can't create 'AutoRemove' container with restart policy", remedy="Set only one.")
    spec = StandaloneSpec(
        name=name.removeprefix("/"),
        container_spec=_container_spec(body, host, version),
        limits=limits_of(host),
        log_driver=LogDriver(log.text("Type"), log.text_map("Config")),
        restart=restart,
        auto_remove=host.flag("AutoRemove"),
        stdin_once=body.flag("StdinOnce"),
        no_entrypoint="Entrypoint" in body and not _entrypoint(body),
        endpoints=endpoints,
        ports=() if is_host_network else ports,
        exposed_ports=exposed_ports(body),
        publish_all=host.flag("PublishAllPorts") and not is_host_network,
        volumes_from=host.texts("VolumesFrom"),
        annotations=host.text_map("Annotations") if version >= (1, 43) else {},
        console_size=_console_size(host) if version >= (1, 42) else (),
        as_sent=json.dumps(body.sent, separators=(",", ":")),
    )
    return spec, [*warnings, *_newer_warnings(body, host, version)]


def _newer_warnings(body: JsonObject, host: JsonObject, version: Version) -> Iterator[str]:
    """Yield the warnings that clients get only from a later API version on."""
    endpoints = body.inner("NetworkingConfig").by_key("EndpointsConfig").values()
    if version >= (1, 48) and any(endpoint.integer("GwPriority") for endpoint in endpoints):
        yield "GwPriority is ignored. The default route uses `bridge`, or else the first network that is not internal."
    volumes = (mount.inner("VolumeOptions") for mount in host.each("Mounts") if mount.text("Type") == "volume")
    if version >= (1, 48) and host.text("VolumeDriver") and not all(v.inner("DriverConfig") for v in volumes):
        yield "VolumeDriver is ignored for volumes in Mounts. Use --mount type=volume,volume-driver=DRIVER."
    bindings = host.inner("PortBindings")
    if version >= (1, 52) and (ports := [key for key in bindings.sent if not bindings.values(key)]):
        yield f"PortBindings has an empty list for {', '.join(ports)}: not published. Send [{{}}] for any free port."


def _refuse_unsupported(host: JsonObject) -> None:
    for member, (message, remedy) in _UNSUPPORTED_FIELDS.items():
        if host.value(member):
            raise InvalidArgument(message, remedy=remedy)
    if (runtime := host.text("Runtime")) not in ("", *RUNTIMES):
        raise InvalidArgument(f"Unknown runtime specified {runtime}", remedy="Leave it out; request GPUs with --gpus.")
    if (isolation := host.text("Isolation")).lower() not in ("", "default"):
        raise InvalidArgument(
            f"Invalid isolation: \"{isolation}\" - linux only supports 'default'", remedy="Leave it out."
        )
    if (userns := host.text("UsernsMode")) not in ("", AUTO, OF_THE_NODE):
        raise InvalidArgument(f"invalid userns mode: {userns}", remedy=f"Use {AUTO} or {OF_THE_NODE}.")
    host.text("ContainerIDFile")  # the client writes that file


def _container_spec(body: JsonObject, host: JsonObject, version: Version) -> ContainerSpec:
    security, tuning = parse_security_options(host.texts("SecurityOpt")), tuning_of(host)
    grace = body.integer("StopTimeout") if "StopTimeout" in body else DEFAULT_GRACE_SECONDS
    return ContainerSpec(
        image=body.text("Image"),
        command=_entrypoint(body),
        args=body.words("Cmd"),
        env=body.texts("Env"),
        dir=_working_directory(body.text("WorkingDir")),
        user=body.text("User"),
        hostname=body.text("Hostname"),
        domainname=body.text("Domainname"),
        labels=body.text_map("Labels"),
        mounts=mounts_of(body, host, version),
        stop_signal=body.text("StopSignal"),
        stop_grace_period_seconds=float(max(grace, -1)),
        capability_add=host.words("CapAdd"),
        capability_drop=host.words("CapDrop"),
        read_only=host.flag("ReadonlyRootfs"),
        init=host.flag("Init"),
        tty=body.flag("Tty"),
        open_stdin=body.flag("OpenStdin"),
        healthcheck=_healthcheck(body.inner("Healthcheck"), body.words("Shell"), version),
        dns_servers=host.texts("Dns"),
        dns_search=host.texts("DnsSearch"),
        dns_options=host.texts("DnsOptions"),
        extra_hosts=tuple(map(parse_host, host.texts("ExtraHosts"))),
        sysctls=host.text_map("Sysctls"),
        ulimits=tuple(from_json(limit, Ulimit(), ULIMIT) for limit in host.each("Ulimits")),
        groups=host.texts("GroupAdd"),
        oom_score_adj=host.integer("OomScoreAdj"),
        new_privileges=security.new_privileges is not False,
        confinement=confinement_of(host, security),
        tuning=None if tuning == Tuning() else tuning,
        # No default applies to a standalone container, so "host" means the same as no value.
        user_namespace=AUTO if host.text("UsernsMode") == AUTO else "",
        layer_limit_bytes=parse_layer_limit(host.text_map("StorageOpt")),
    )


def _entrypoint(body: JsonObject) -> tuple[str, ...]:
    """`--entrypoint ""` is sent as one empty string, and also clears the image's command."""
    words = body.words("Entrypoint")
    if words == ("",) and not body.words("Cmd"):
        raise InvalidArgument("No command specified", remedy="Give a command, or keep the image's entrypoint.")
    return () if words == ("",) else words


def _working_directory(path: str) -> str:
    if path and not path.startswith("/"):
        raise InvalidArgument(
            f"the working directory '{path}' is invalid, it needs to be an absolute path",
            remedy="Use a path that starts with /.",
        )
    return path


def _healthcheck(body: JsonObject, shell: tuple[str, ...], version: Version) -> HealthConfig:
    check = from_json(body, HealthConfig(), HEALTHCHECK)
    if check.test[:1] == ("NONE",):
        return HealthConfig(test=("NONE",))
    for name in ("Interval", "Timeout", "StartPeriod", "StartInterval"):
        if (seconds := body.seconds(name)) and seconds < 0.001:
            raise InvalidArgument(f"{name} in Healthcheck cannot be less than 1ms", remedy="Give it in nanoseconds.")
    if shell and check.test[:1] == ("CMD-SHELL",):
        check = replace(check, test=("CMD", *shell, *check.test[1:]))
    return check if version >= (1, 44) else replace(check, start_interval_seconds=0.0)


def _console_size(host: JsonObject) -> tuple[int, ...]:
    size = host.integers("ConsoleSize")
    if size and (len(size) != 2 or not all(0 <= count <= 0xFFFF for count in size)):
        raise InvalidArgument("invalid HostConfig.ConsoleSize", remedy="Write [rows, columns].")
    return size if any(size) else ()


def confinement_of(host: JsonObject, security: SecurityOptions) -> Confinement | None:
    devices = tuple(map(_device, host.each("Devices")))
    requests = tuple(map(_device_request, host.each("DeviceRequests")))
    confinement = from_json(
        host, security.apply_to(Confinement(devices=devices, device_requests=requests)), CONFINEMENT
    )
    if "MaskedPaths" in host or "ReadonlyPaths" in host:
        confinement = replace(
            confinement,
            own_paths=True,
            masked_paths=host.texts("MaskedPaths") if "MaskedPaths" in host else MASKED_PATHS,
            read_only_paths=host.texts("ReadonlyPaths") if "ReadonlyPaths" in host else READONLY_PATHS,
        )
    return None if confinement == Confinement() else confinement


def _device(device: JsonObject) -> Device:
    return Device(device.text("PathOnHost"), device.text("PathInContainer"), device.text("CgroupPermissions"))


def _device_request(request: JsonObject) -> DeviceRequest:
    """`Capabilities` lists alternative sets of required capabilities. Only the first is used."""
    alternatives = request.value("Capabilities") or []
    if not isinstance(alternatives, list):
        raise InvalidArgument(f"invalid JSON: {request.path_of('Capabilities')} has a value that is not an array")
    lists = [
        JsonObject({"Capabilities": item}, "HostConfig.DeviceRequests").texts("Capabilities") for item in alternatives
    ]
    return from_json(request, DeviceRequest(capabilities=lists[0] if lists else ()), DEVICE_REQUEST)
