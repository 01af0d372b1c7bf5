"""Read what Docker's container runs and mounts, for compose_specs.py and standalone_specs.py (pure)."""

import posixpath
import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.docker_api.container_body.create import parse_create_request
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.specs.storage.replica_volumes import SLOT, replica_volume_name
from pyswarm.common.values.object_name import stack_service_name
from pyswarm.deploy.migrate.plan.compose_containers import (
    LABEL_PREFIX,
    ComposeContainer,
    project_containers,
    service_containers,
)
from pyswarm.deploy.migrate.plan.records import ANONYMOUS_VOLUME, Host, Project, Volume
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model import spec as model
from pyswarm.proto.model.confinement import OF_CONTAINER
from pyswarm.proto.model.networks import BRIDGE, OVERLAY, NetworkSpec, Subnet
from pyswarm.proto.model.networks import virtual_address_key as address_key
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.standalone import StandaloneSpec
from pyswarm.proto.model.states import MountType

_TEMPORARY: Final = re.compile(r"(/var)?/(tmp|run|cache|log)(/.*)?|.*/(__pycache__/.*|docker-init)")
_RECREATE: Final = "create the container again, as with `docker compose up -d`."


def check_movable(project: Project, host: Host, container: ComposeContainer) -> None:
    """Raise InvalidArgument if the container would not run in pyswarm as it does in Docker."""
    inspect, state = container.inspect, container.inspect.inner("State")
    health = state.inner("Health").text("Status")
    if container.ran and not container.is_marked and (state.text("Status") != "running" or health == "unhealthy"):
        problem = "unhealthy" if state.text("Status") == "running" else state.text("Status")
        raise InvalidArgument(f"its container {container.name} is {problem}", remedy="Repair it, or stop it.")
    if inspect.text("Image") not in project.image_configs and not container.is_marked:
        raise InvalidArgument(
            f"Docker no longer has the image of its container {container.name}, as after a new build",
            remedy=f"To give it the current image, {_RECREATE}",
        )
    for network in host.networks:
        name, driver = network.text("Name"), network.text("Driver")
        if name in container.endpoints and driver not in (BRIDGE, OVERLAY, "host", "null"):
            message = f"its network {name} has the driver {driver}"
            raise InvalidArgument(message, remedy=f"Use a bridge network, and {_RECREATE}")
    for path in sorted(project.missing_paths.intersection(mount.text("Source") for mount in inspect.each("Mounts"))):
        raise InvalidArgument(
            f"it mounts {path}, which no longer exists",
            remedy="Restore it. A running container may have the only copy, which `docker exec` can read.",
        )


def check_port_addresses(request: StandaloneSpec, container: ComposeContainer) -> None:
    bound = container.inspect.inner("NetworkSettings").inner("Ports")
    addresses = {binding.text("HostIp") for key in bound.sent for binding in bound.each(key)}
    for address in sorted(addresses - {port.host_address for port in request.ports} - {"0.0.0.0", "::"}):
        message = f"a setting of Docker or of the network limits its ports to {address}"
        raise InvalidArgument(message, remedy=f"Write the address in its published ports, and {_RECREATE}")


def create_request(project: Project, container: ComposeContainer, host: Host, *, is_scaled: bool) -> StandaloneSpec:
    """Return what the user asked for. The image's defaults are left out, so that they follow a later image."""
    image = project.image_configs.get(container.inspect.text("Image"), JsonObject({}))
    inspected, settings = container.inspect.inner("Config"), container.inspect.inner("HostConfig")
    config = {key: value for key, value in inspected.sent.items() if value != image.value(key)}
    config |= {"MacAddress": None, "Volumes": None}
    if (entrypoint := inspected.words("Entrypoint")) != image.words("Entrypoint"):
        # Only another entrypoint can remove the image's from a service.
        command = inspected.value("Cmd")
        config |= {"Cmd": command} if any(entrypoint) else {"Entrypoint": command, "Cmd": None}
    config["Env"] = [text for text in inspected.texts("Env") if "=" in text and text not in image.texts("Env")]
    labels = inspected.text_map("Labels").items() - image.text_map("Labels").items()
    config["Labels"] = {key: value for key, value in sorted(labels) if not key.startswith(LABEL_PREFIX)}
    config["Image"] = re.sub(r"^sha256:.*", container.name.lower(), inspected.text("Image"))
    # One replica keeps even a generated hostname: programs such as RabbitMQ name their data after it.
    if (is_scaled and inspected.text("Hostname") == container.id[:12]) or settings.text("UTSMode"):
        config["Hostname"] = ""
    if settings.text("NetworkMode").startswith(OF_CONTAINER):
        config |= {"Hostname": "", "ExposedPorts": None}  # Docker has copied the other container's
    defaults: dict[str, tuple[object, ...]] = {"ShmSize": (64 << 20,), "IpcMode": ("private", "shareable")}
    defaults["CgroupnsMode"] = ("private", "host" if host.info.text("CgroupVersion") != "2" else "")
    if settings.texts("MaskedPaths"):  # Compose can only empty these lists
        defaults |= {key: (settings.value(key),) for key in ("MaskedPaths", "ReadonlyPaths")}
    config["HostConfig"] = {key: value for key, value in settings.sent.items() if value not in defaults.get(key, ())}
    if "name=no-new-privileges" in host.info.texts("SecurityOptions"):
        config["HostConfig"]["SecurityOpt"] = ["no-new-privileges", *settings.texts("SecurityOpt")]
    return parse_create_request(JsonObject(config), name=container.name, version=(1, 44))[0]


def translate_mounts(
    project: Project, host: Host, service: str, replicas: list[ComposeContainer], requested: tuple[model.Mount, ...]
) -> tuple[tuple[model.Mount, ...], list[Volume]]:
    """Only `Mounts` has the names of anonymous volumes, the image's volumes and those of `volumes_from`."""
    users = Counter(m.text("Name") for c in service_containers(project.containers) for m in c.inspect.each("Mounts"))
    by_name = {volume.text("Name"): volume for volume in host.volumes}
    mounts, volumes = {mount.target: mount for mount in requested}, []
    for slot, replica in enumerate(replicas, start=1):
        for item in replica.inspect.each("Mounts"):
            target, name = item.text("Destination"), item.text("Name")
            mount = mounts.get(target, model.Mount(MountType.BIND, item.text("Source"), target, not item.flag("RW")))
            if item.text("Type") == "volume":
                is_private = ANONYMOUS_VOLUME.fullmatch(name) and users[name] == 1
                source = replica_volume_name(service, "", target, is_per_node=False) if is_private else name
                if (docker := by_name.get(name)) is None:
                    raise InvalidArgument(
                        f"Docker does not list its volume {name}", remedy="Check the volume's plugin."
                    )
                driver = docker.text("Driver")
                volume = model.VolumeSpec("" if driver == "local" else driver, docker.text_map("Options"))
                is_plain = volume == model.VolumeSpec()
                mount = replace(mount, type=MountType.VOLUME, source=source, volume=None if is_plain else volume)
                volumes += [Volume(machine=host.name, name=source.replace(SLOT, str(slot)), docker=docker)] * is_plain
            if slot == 1:
                mounts[target] = mount
    return tuple(mounts[target] for target in sorted(mounts)), volumes


def bridge_as_overlay(network: JsonObject, host: Host) -> NetworkSpec:
    """The subnet stays only for fixed addresses, which become virtual IPs. Other projects may share the network."""
    name, owner = network.text("Name"), network.inner("Labels").text(f"{LABEL_PREFIX}project")
    addresses = {
        address_key(stack_service_name(other.name, container.service)): address
        for other in host.projects
        for container in service_containers(other.containers)
        if (address := container.fixed_addresses.get(name))
    }
    is_fixed = any(name in c.fixed_addresses for other in host.projects for c in project_containers(other))
    pools = (pool for pool in network.inner("IPAM").each("Config") if is_fixed and ":" not in pool.text("Subnet"))
    return NetworkSpec(
        name=name,
        labels={STACK_LABEL: owner} if owner else {},
        driver=OVERLAY,
        internal=network.flag("Internal"),
        subnets=tuple(Subnet(p.text("Subnet"), p.text("IPRange"), p.text("Gateway"), addresses) for p in pools),
    )


def written_files_note(project: Project, container: ComposeContainer) -> Iterator[str]:
    if written := written_files(project, container):
        listed = ", ".join(written[:3]) + f" and {len(written) - 3} more" * (len(written) > 3)
        yield f"starts without the files that were written or copied into its container: {listed}"


def written_files(project: Project, container: ComposeContainer) -> list[str]:
    """Docker also lists the mount points, and the directories above each change."""
    paths = project.written_files.get(container.id, ())
    ignored = {*map(posixpath.dirname, paths), *container.inspect.inner("HostConfig").text_map("Tmpfs")}
    ignored |= {mount.text("Destination") for mount in container.inspect.each("Mounts")}
    return sorted(
        p for p in paths if p not in ignored and (p.startswith("/run/secrets/") or not _TEMPORARY.fullmatch(p))
    )
