"""Translate the Engine's descriptions of containers and images, and decide which containers are this node's (pure)."""

from typing import Final, NamedTuple

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.docker_api.times import parse_timestamp
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.common.values.units import whole_number
from pyswarm.proto.errors import InvalidReference
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.resources import WINDOWS
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.docker.engine.mounts import inspected_mounts

NODE_LABEL: Final = "pyswarm.node"
ID_LABEL: Final = "pyswarm.engine.id"
"""pyswarm's id of the container, which is also its name on the Engine."""
DIGEST_LABEL: Final = "pyswarm.engine.config-digest"

SIGKILL: Final = "9"
SIGTERM: Final = "15"

_WINDOWS_SHELL: Final = ("cmd", "/S", "/C")
_STATES: Final = {
    "created": pb.CREATED,
    "running": pb.CONTAINER_RUNNING,
    "restarting": pb.CONTAINER_RUNNING,
    "paused": pb.CONTAINER_PAUSED,
}
"""The other statuses are exited, removing and dead."""


class Signal(NamedTuple):
    """The number and time of a signal that the Engine sent to a container."""

    number: str
    sent_at: float


def own_id(labels: dict[str, str], names: tuple[str, ...], node_id: str) -> str:
    """Return pyswarm's id of a container that this node created, and "" for any other.

    The labels are not enough: `docker commit` passes them on to an image, and so to other people's containers.
    """
    container_id = labels.get(ID_LABEL, "")
    return container_id if labels.get(NODE_LABEL) == node_id and f"/{container_id}" in names else ""


def parse_container(inspection: JsonObject, foreign_signal: Signal | None = None) -> pb.Container:
    """Only the config's image, labels, mounts and host network are restored: the agent reads nothing else.

    `pid` stays 0, because the Engine's processes may be in another PID namespace or in a virtual machine.
    `foreign_signal` is the latest signal that the agent did not ask for.
    """
    config, state = inspection.inner("Config"), inspection.inner("State")
    labels = config.text_map("Labels")
    phase = _STATES.get(state.text("Status"), pb.STOPPED)
    if phase == pb.CREATED and state.text("Error"):
        phase = pb.STOPPED  # it failed to start, and is never started again
    elif phase == pb.STOPPED and state.flag("Running"):
        phase = pb.CONTAINER_RUNNING  # a forced removal has not killed it yet
    has_stopped = phase == pb.STOPPED
    return pb.Container(
        id=labels.get(ID_LABEL, ""),
        config=pb.ContainerConfig(
            image=config.text("Image"),
            labels={name: text for name, text in labels.items() if name not in (ID_LABEL, DIGEST_LABEL)},
            mounts=inspected_mounts(inspection),
            network_namespace=HOST if inspection.inner("HostConfig").text("NetworkMode") == HOST else "",
        ),
        state=phase,
        paused_by_user=phase == pb.CONTAINER_PAUSED,
        created_at=_timestamp(inspection, "Created"),
        started_at=_timestamp(state, "StartedAt"),
        finished_at=_timestamp(state, "FinishedAt"),
        exit_code=state.integer("ExitCode"),
        oom_killed=state.flag("OOMKilled"),
        error=_error(inspection, foreign_signal) if has_stopped else "",
        image_id=inspection.text("Image"),
        command=[inspection.text("Path"), *inspection.texts("Args")],
    )


def fallback_inspection(entry: JsonObject, name: str, reason: str) -> JsonObject:
    """Return a substitute for the inspection of a stopped container, built from its entry in a listing."""
    return JsonObject(
        {
            "Id": entry.text("Id"),
            "Name": f"/{name}",
            "Config": {"Image": entry.text("Image"), "Labels": entry.text_map("Labels")},
            "State": {"Status": "dead", "Error": reason},
        }
    )


def address_of(inspection: JsonObject) -> str:
    """Return a running container's IPv4 address, or ""."""
    networks = inspection.inner("NetworkSettings").by_key("Networks")
    # The default network first: an operator may have connected the container to others.
    names = sorted(networks, key=lambda name: (name not in ("bridge", "nat"), name))
    addresses = (networks[name].text("IPAddress") for name in names)
    return next(filter(None, addresses), "") if inspection.inner("State").flag("Running") else ""


def parse_image(inspection: JsonObject) -> pb.Image:
    config = inspection.inner("Config")
    health = config.inner("Healthcheck")
    ports = (port.partition("/") for port in config.by_key("ExposedPorts"))
    tcp_ports = (whole_number(number, maximum=65535) for number, _, protocol in ports if protocol in ("", "tcp"))
    return pb.Image(
        id=inspection.text("Id"),
        digest=next(iter(inspection.texts("RepoDigests")), "").partition("@")[2],
        references=image_references(inspection),
        size_bytes=inspection.integer("Size"),
        created_at=_timestamp(inspection, "Created"),
        platform=types_pb2.Platform(architecture=inspection.text("Architecture"), os=inspection.text("Os")),
        healthcheck=types_pb2.HealthConfig(
            test=health.texts("Test"),
            interval_seconds=health.integer("Interval") / 1e9,
            timeout_seconds=health.integer("Timeout") / 1e9,
            retries=health.integer("Retries"),
            start_period_seconds=health.integer("StartPeriod") / 1e9,
            start_interval_seconds=health.integer("StartInterval") / 1e9,
        ),
        shell=config.words("Shell") or (_WINDOWS_SHELL if inspection.text("Os") == WINDOWS else ()),
        exposed_tcp_ports=sorted(port for port in tcp_ports if port),
        volumes=sorted(config.by_key("Volumes")),
    )


def image_references(image: JsonObject) -> list[str]:
    """Return the normalized tags of an inspected or listed image."""
    references = []
    for tag in image.texts("RepoTags"):
        try:
            references.append(str(parse_reference(tag)))
        except InvalidReference:
            continue  # "<none>:<none>", or a name that no service can have
    return references


def _error(inspection: JsonObject, signal: Signal | None) -> str:
    """Return why a container did not complete. The exit code 0 alone would make an interrupted job count as done."""
    config, state = inspection.inner("Config"), inspection.inner("State")
    if state.text("Error") or state.integer("ExitCode"):
        return state.text("Error")
    if not _timestamp(state, "StartedAt"):
        return "the container was removed before it started"
    if signal is None or not (signal.number == SIGTERM or config.text("StopSignal")):
        return ""
    if _timestamp(state, "FinishedAt") - signal.sent_at <= _stop_timeout_seconds(inspection) + 1:
        return "the container was stopped by Docker Engine's shutdown, or by a Docker client on the node"
    return ""


def _stop_timeout_seconds(inspection: JsonObject) -> int:
    """Return how long the Engine waits after the stop signal. Without a setting, it uses its platform's default."""
    config = inspection.inner("Config")
    if "StopTimeout" in config:
        return config.integer("StopTimeout")
    return 30 if inspection.text("Platform") == WINDOWS else 10


def _timestamp(fields: JsonObject, name: str) -> float:
    """The Engine writes the year 1 for "never"."""
    return max(0.0, parse_timestamp(fields.text(name), what=name))
