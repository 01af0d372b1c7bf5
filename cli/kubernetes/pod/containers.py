"""Translate one container of a pod into the keys that a service, a `pre_start` step and a sidecar have in common."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

from pyswarm.cli.compose.document import FilePosition
from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value, node
from pyswarm.cli.kubernetes.pod.downward_api import DownwardApi
from pyswarm.cli.kubernetes.pod.environment import Environment
from pyswarm.cli.kubernetes.pod.lifecycle import read_lifecycle
from pyswarm.cli.kubernetes.pod.network import container_ports
from pyswarm.cli.kubernetes.pod.probes import PROBES, ProbeScope, probe_keys
from pyswarm.cli.kubernetes.pod.resources import ContainerResources
from pyswarm.cli.kubernetes.pod.security import PodSecurity
from pyswarm.cli.kubernetes.pod.volume_mounts import mount_keys
from pyswarm.cli.kubernetes.pod.volumes import PodVolumes
from pyswarm.cli.kubernetes.pod_interface import ContainerPort, PodContext
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.proto.errors import InvalidReference

_RESTART_REMEDY = "Remove it: the pod's restartPolicy applies to the whole task."

CONTAINER = Fields(
    "Container",
    supported={
        "name": "the name for `--container`",
        "image": "`image`",
        "command": "`entrypoint`, with `$(VAR)` expanded",
        "args": "`command`, with `$(VAR)` expanded",
        "workingDir": "`working_dir`",
        "env": "`environment`",
        "envFrom": "`environment`",
        "ports": "see ContainerPort",
        "resources": "see ResourceRequirements",
        "volumeMounts": "`volumes`, `configs` and `secrets`",
        "livenessProbe": "`healthcheck`; without it, the image's own check is turned off",
        "readinessProbe": "`readiness`",
        "startupProbe": "extends the start period of both; if one of them is missing, the task's start waits for it",
        "lifecycle": "see Lifecycle",
        "securityContext": "see SecurityContext",
        "restartPolicy": "`Always` makes an init container a sidecar; other values are refused",
        "stdin": "`stdin_open`",
        "tty": "`tty`",
    },
    without_effect=("imagePullPolicy", "resizePolicy", "terminationMessagePath", "terminationMessagePolicy"),
    warned={"stdinOnce": "standard input stays open"},
    refused={"restartPolicyRules": _RESTART_REMEDY, "volumeDevices": "Mount a file system with volumeMounts."},
    defaults={"stdinOnce": ("false",)},
)


class Role(Enum):
    MAIN = auto()
    INIT = auto()
    SIDECAR = auto()


@dataclass(frozen=True)
class PodScope:
    """State shared by the containers of one pod. `resources` is keyed by container name."""

    context: PodContext
    downward_api: DownwardApi
    resources: Mapping[str, ContainerResources]
    security: PodSecurity
    volumes: PodVolumes
    host_network: bool
    has_service_links: bool


@dataclass(frozen=True)
class Container:
    """`resources` is in the form of `deploy.resources`, and `sleep_seconds` is the length of a `sleep` hook."""

    name: str
    role: Role
    location: FilePosition
    keys: Mapping[str, Value]
    resources: Value
    ports: tuple[ContainerPort, ...]
    sleep_seconds: int
    plain_passwords: tuple[str, ...]


def translate_container(container: Reader, role: Role, scope: PodScope) -> Container:
    name = container.text("name")
    _check_role(container, role)
    service_variables = scope.context.service_variables if scope.has_service_links else {}
    environment = Environment(container, scope.context.sources, scope.downward_api, service_variables)
    ports = container_ports(container, host_network=scope.host_network)
    probe_scope = ProbeScope(ports, environment, host_network=scope.host_network)
    lifecycle = read_lifecycle(container, probe_scope)
    resources = scope.resources[name]
    keys: dict[str, Value] = {
        "image": _image(container),
        **environment.keys(),
        "working_dir": _working_directory(container) or None,
        **scope.security.container_keys(container),
        **mount_keys(container, scope.volumes, environment),
        **({} if role is Role.INIT else probe_keys(container, probe_scope)),
        **lifecycle.keys,
        "gpus": resources.gpus or None,
        "storage_opt": {"size": resources.layer_limit},
        "stdin_open": container.flag("stdin") or None,
        "tty": container.flag("tty") or None,
    }
    passwords = environment.plain_passwords()
    return Container(name, role, container.location, keys, resources.keys(), ports, lifecycle.sleep_seconds, passwords)


def _image(container: Reader) -> Value:
    if image := container.required_text("image"):
        try:
            parse_reference(image)
        except InvalidReference as error:
            container.invalid("image", error)
    return node(image, container.position("image"))


def _working_directory(container: Reader) -> str:
    path = container.text("workingDir")
    if path and not path.startswith("/"):
        container.type_error("workingDir", "an absolute path")
    return path


def _check_role(container: Reader, role: Role) -> None:
    if container.text("restartPolicy") not in ("", "Always"):
        container.error("restartPolicy", "is not supported with a value other than Always", _RESTART_REMEDY)
    if role is Role.INIT:
        for key in filter(container.has, (*PROBES, "lifecycle")):
            remedy = "Remove it, or make the container a sidecar with restartPolicy: Always."
            container.error(key, "is not allowed in an init container", remedy)
