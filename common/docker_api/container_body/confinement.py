"""Parse a container's isolation settings: privileges, devices, namespaces and masked paths."""

from msgspec.structs import replace

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.security_options import SecurityOptions
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import MASKED_PATHS, READONLY_PATHS, Confinement, Device, DeviceRequest


def confinement_of(host: JsonObject, security: SecurityOptions) -> Confinement | None:
    confinement = security.apply_to(
        Confinement(
            privileged=host.flag("Privileged"),
            devices=tuple(map(_device, host.each("Devices"))),
            device_rules=host.texts("DeviceCgroupRules"),
            device_requests=tuple(map(_request, host.each("DeviceRequests"))),
            shm_size_bytes=host.integer("ShmSize"),
            pid_namespace=host.text("PidMode"),
            ipc_namespace=host.text("IpcMode"),
            uts_namespace=host.text("UTSMode"),
            cgroup_namespace=host.text("CgroupnsMode"),
        )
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


def _request(request: JsonObject) -> DeviceRequest:
    """`Capabilities` lists alternative sets of required capabilities. Only the first is used."""
    alternatives = request.value("Capabilities") or []
    if not isinstance(alternatives, list):
        raise InvalidArgument(f"invalid JSON: {request.path_of('Capabilities')} has a value that is not an array")
    lists = [
        JsonObject({"Capabilities": each}, "HostConfig.DeviceRequests").texts("Capabilities") for each in alternatives
    ]
    return DeviceRequest(
        driver=request.text("Driver"),
        count=request.integer("Count"),
        ids=request.texts("DeviceIDs"),
        capabilities=lists[0] if lists else (),
        options=request.text_map("Options"),
    )
