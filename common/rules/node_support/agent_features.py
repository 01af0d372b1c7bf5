"""The entries of `NodeDescription.features` that a task needs, which not every node has (pure).

Nodes that use Docker Engine lack most of them, and during a rolling upgrade a native node lacks the newest.

A feature that a task needs because a field is set is declared with that field (proto/model/fields.py). This module
adds those that depend on a value. Exclusive mounts have their own filter; see mount_claims.py.
"""

from collections.abc import Collection, Sequence
from typing import Final

from pyswarm.common.rules.node_support.kernel_support import LAYER_LIMITS, USER_NAMESPACES
from pyswarm.common.rules.node_support.windows import has_windows_paths
from pyswarm.common.specs.storage.in_place_directories import dynamic_directory, has_mounts_in_place
from pyswarm.common.specs.storage.volume_options import is_cluster_mount
from pyswarm.common.template.actions import actions_in
from pyswarm.common.template.placeholders import has_placeholder, is_template
from pyswarm.common.template.spec_texts import container_texts
from pyswarm.common.values.ports import is_chosen_by_node
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import AUTO
from pyswarm.proto.model.fields import name_finder
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Node, Revision
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig, TaskSpec, containers_of, spec_fields

SPEC_TEMPLATES: Final = "spec-templates"
"""The agent evaluates Go templates in the environment, the hostname and mounts."""

FREE_HOST_PORTS: Final = "free-host-ports"
"""The agent chooses a port for a host-mode port without a published number."""

LOOPBACK_PORTS: Final = "loopback-ports"
"""The agent serves a port with a `host_ip` only on that loopback address."""

PRIVATE_PORTS: Final = "private-ports"
"""The node admits only private addresses and other nodes to a port that `is_private`."""

TASK_VOLUMES: Final = "task-volumes"
"""The agent supports task volumes, `fs_group`, `create_subpath`, and mounts inside an in-place directory."""

EXTENDED_PROBES: Final = "extended-probes"
"""The agent runs HTTPS and gRPC probes, and sends headers with probes."""

TASK_PLACEHOLDERS: Final = "task-placeholders"
"""The agent fills in a task's ordinal and address, the node's address, and any placeholder in a subpath."""

TASK_NAMES: Final = "task-names"
"""The agent supports `ready_aliases`, `task_aliases`, `port_map`, and domain names that are too long for the kernel."""

ROUTES: Final = "routes"
"""The agent isolates tasks on the proxy's network, and adds and removes files in an in-place directory."""

WINDOWS_PATHS: Final = "windows-paths"
"""Mounts, configs and the working directory may have drive letters, and named pipes may be mounted."""

WINDOWS_FEATURES: Final = frozenset({"credential-spec", "isolation", WINDOWS_PATHS})

_FEATURE_OF: Final = {name: field.agent for name, field in spec_fields().items() if field.agent}
_fields_with_features: Final = name_finder(TaskSpec, frozenset(_FEATURE_OF))
_VALUE_FEATURES: Final = (
    EXTENDED_PROBES,
    FREE_HOST_PORTS,
    LOOPBACK_PORTS,
    PRIVATE_PORTS,
    ROUTES,
    SPEC_TEMPLATES,
    TASK_NAMES,
    TASK_PLACEHOLDERS,
    TASK_VOLUMES,
)

TASK_FEATURES: Final = tuple(sorted({*_FEATURE_OF.values(), *_VALUE_FEATURES} - WINDOWS_FEATURES))
"""Native agents announce these: every feature that a task can need, except WINDOWS_FEATURES and CLUSTER_VOLUMES."""

ROOT_ROTATION: Final = "root-rotation"
"""The agent follows a rotation of the root CA. Only the previous release asks."""

USAGE_SAMPLES: Final = "usage-samples"
"""The agent sends usage samples. No task needs this; statistics use it to explain missing figures."""

VOLUME_JOBS: Final = "volume-jobs"
"""The node can back up, restore, send and receive volumes. No task needs this; volume operations do."""

RESTORE_POINTS: Final = "restore-points"
"""The node runs the volume job POINT. No task needs this; a release leaves the volumes of other nodes uncovered."""

IPV6_PORTS: Final = "ipv6-ports"
"""The node serves all its tasks' TCP and UDP ports on IPv6. No task needs this; the routing mesh uses it."""

SERVED_PORTS: Final = "served-ports"
"""The agent reports the ports on which its tasks listen. Only the previous release asks."""

LOST_VOLUMES: Final = "lost-volumes"
"""The node does not create a vanished `local` volume again. Only the previous release asks."""

HOST_FOLDERS: Final = "host-folders"
"""The agent creates and checks the host folders of Compose projects. No task needs this."""

KEPT_FILES: Final = "kept-files"
"""The node keeps what tasks wrote into private copies. No task needs this; `up` and `down` ask without it."""

IMAGE_PREFETCH: Final = "image-prefetch"
"""The agent pulls a task's images before it gets the task. No task needs this; without it, the old task stops first."""

REMOTE_BUILDS: Final = "remote-builds"
"""The agent builds and loads images for the clients of managers. No task needs this."""

PATH_CHECKS: Final = "path-checks"
"""The agent probes other nodes' ports on request. No task needs this; `join` and `doctor` skip a node without it."""

REBOOTS: Final = "reboots"
"""The agent runs its reboot command on request, and `config.toml` allows that. No task needs this."""

CLUSTER_VOLUMES: Final = "cluster-volumes"
"""The node can have a pool for cluster volumes: it has btrfs and btrfs-progs."""

SYNC_VOLUMES: Final = "sync-volumes"
"""The node can have volumes with `standby: sync`: it has DRBD 8.4, which no other program uses, and WireGuard."""

NO_AZURE_BACKUPS: Final = "no-azure-backups"
"""The node's restic was built without Azure Blob Storage."""

NO_SYNC_VOLUMES: Final = "no-sync-volumes: "
"""A node without SYNC_VOLUMES announces this, followed by the cause."""

RETAINED_STANDBYS: Final = "retained-standbys"
"""The job RETIRE can turn a synchronous standby into a retained copy with an id of its own."""

_KERNEL_DOMAIN_LENGTH_MAX: Final = 64
_NEW_PROBES: Final = frozenset({"HTTPS", "GRPC"})


MACHINE_REQUIREMENTS: Final = {
    USER_NAMESPACES: Problem(
        "user namespaces need Linux 5.19 and must not be turned off",
        "Boot Linux 5.19 or later, check that the sysctl user.max_user_namespaces is not 0, and restart pyswarmd.",
    ),
    LAYER_LIMITS: Problem(
        "layer limits need loop devices and mkfs.ext4",
        "Install e2fsprogs, run `modprobe loop`, and restart pyswarmd.",
    ),
}


def with_runtime_support(features: Sequence[str], lacks: Collection[str] | None) -> tuple[str, ...]:
    """Return an agent's features without those that its runtime `lacks`, which is None until the runtime answers."""
    if lacks is None:
        return tuple(feature for feature in features if feature not in MACHINE_REQUIREMENTS)

    unmet = MACHINE_REQUIREMENTS.keys() & lacks
    return tuple(f"no-{feature}" if feature in unmet else feature for feature in features)


def unmet_requirements(node: Node, missing: Sequence[str]) -> list[Problem]:
    """Return the reasons for those of the `missing` features that the node's machine rules out."""
    features = node.description.features
    return [needs for name, needs in MACHINE_REQUIREMENTS.items() if name in missing and f"no-{name}" in features]


def required_features(revision: Revision) -> tuple[str, ...]:
    features = template_features(revision.task_template)
    if revision.ports and any(map(is_chosen_by_node, revision.ports)):
        features = (*features, FREE_HOST_PORTS)
    if revision.ports and any(port.host_ip for port in revision.ports):
        features = (*features, LOOPBACK_PORTS)
    if revision.ports and any(port.is_private for port in revision.ports):
        features = (*features, PRIVATE_PORTS)
    return features


def template_features(task: TaskSpec) -> tuple[str, ...]:
    """Return the features that a task template needs. The scheduler calls this for each task, hence the plain loops."""
    used = _fields_with_features(task)
    features = [_FEATURE_OF[name] for name in used] if used else []
    if used and task.container_spec.user_namespace != AUTO:
        features = [feature for feature in features if feature != USER_NAMESPACES]
    for container in containers_of(task):
        _add_container_features(container, features)
    if len(task.container_spec.domainname) > _KERNEL_DOMAIN_LENGTH_MAX:
        features.append(TASK_NAMES)
    for network in task.networks:
        if network.network_id == PROXY_NETWORK_ID:
            features.append(ROUTES)
    return tuple(sorted(set(features))) if features else ()


def _add_container_features(spec: ContainerSpec, features: list[str]) -> None:
    if spec.mounts or "{{" in spec.hostname or "{{" in "".join(spec.env):
        if texts := [text for text in container_texts(spec) if "{{" in text]:
            features += [SPEC_TEMPLATES] * any(map(is_template, texts))
            features += [TASK_PLACEHOLDERS] * any(map(_has_ordinal_or_address, texts))
        for mount in spec.mounts:
            features += [CLUSTER_VOLUMES] * is_cluster_mount(mount)
            if mount.subpath and has_placeholder(mount.subpath):
                features.append(TASK_PLACEHOLDERS)
    if (spec.secrets or spec.configs) and has_mounts_in_place(spec):
        features.append(TASK_VOLUMES)
    if spec.labels and dynamic_directory(spec):
        features.append(ROUTES)
    if _is_extended(spec.healthcheck) or _is_extended(spec.readiness):
        features.append(EXTENDED_PROBES)
    if (spec.dir or spec.mounts or spec.configs) and has_windows_paths(spec):
        features.append(WINDOWS_PATHS)


def _has_ordinal_or_address(text: str) -> bool:
    """Whether a template uses the ordinal or an address, even indirectly, as in `index .Task "Ordinal"`."""
    if "Ordinal" not in text and "Address" not in text:
        return False
    return any("Ordinal" in action.inner or "Address" in action.inner for action in actions_in(text))


def _is_extended(probe: HealthConfig) -> bool:
    return bool(probe.test and probe.test[0] in _NEW_PROBES)
