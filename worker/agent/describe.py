"""Build the node description for the scheduler: hostname, platform, capacity, and settings from `config.toml`."""

import os
import platform
import socket
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common import previous_release
from pyswarm.common.node.probes.capacity import allocatable, cap_to_enclosing_cgroup, machine_capacity
from pyswarm.common.node.probes.device_files import offered_devices
from pyswarm.common.node.probes.drbd_support import sync_volume_refusal
from pyswarm.common.node.probes.id_map import in_user_namespace
from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.common.node_config.schema import NodeSettings
from pyswarm.common.rules.node_support.agent_features import (
    CLUSTER_VOLUMES,
    HOST_FOLDERS,
    IMAGE_PREFETCH,
    IPV6_PORTS,
    KEPT_FILES,
    LOST_VOLUMES,
    NO_AZURE_BACKUPS,
    NO_SYNC_VOLUMES,
    PATH_CHECKS,
    REMOTE_BUILDS,
    RESTORE_POINTS,
    RETAINED_STANDBYS,
    ROOT_ROTATION,
    SERVED_PORTS,
    SYNC_VOLUMES,
    TASK_FEATURES,
    USAGE_SAMPLES,
    VOLUME_JOBS,
)
from pyswarm.common.rules.node_support.rootless import ROOTLESS
from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.common.specs.devices.cdi import distinct_gpus
from pyswarm.proto.model.confinement import GPU, Allowance
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.resources import GenericResource, Platform
from pyswarm.proto.version import VERSION
from pyswarm.worker.agent.restic_backends import lacks_azure


def node_policy_in(settings: NodeSettings) -> Allowance:
    return Allowance(**{name: getattr(settings, name) for name in Allowance.__struct_fields__})


class DeclaredNode(NamedTuple):
    """What `config.toml` declares about the machine."""

    engine_labels: Mapping[str, str] = MappingProxyType({})
    generic: tuple[GenericResource, ...] = ()
    allowance: Allowance = node_policy_in(DEFAULT_SETTINGS)
    settings: NodeSettings = DEFAULT_SETTINGS


DEFAULT_DECLARATION = DeclaredNode()


def declared_node_of(settings: NodeSettings, root: Path | None = None) -> DeclaredNode:
    """Return what the settings declare about the node. If they list no GPU, use the GPUs detected under `root`."""
    generic, policy = settings.node_generic_resources, node_policy_in(settings)
    if root is not None and all(resource.kind != GPU for resource in generic):
        generic += tuple(GenericResource(GPU, name=name) for name in sorted(distinct_gpus(offered_devices(root))))
    return DeclaredNode(dict(settings.labels), generic, policy, settings)


def describe_node(
    declared: DeclaredNode = DEFAULT_DECLARATION, data_path: DataPath | None = None, *, publishes_ipv6: bool = False
) -> NodeDescription:
    """Return the node's description. `resources` is the whole machine; `allocatable` excludes the reserve."""
    capacity = replace(machine_capacity(), generic=declared.generic)
    optional = []
    if in_user_namespace():
        optional.append(ROOTLESS)
    elif supports_btrfs():
        optional.append(CLUSTER_VOLUMES)
        refusal = sync_volume_refusal() if data_path is not None and data_path.public_key else "it cannot use WireGuard"
        optional += [NO_SYNC_VOLUMES + refusal] if refusal else [SYNC_VOLUMES, RETAINED_STANDBYS]
    if previous_release.MANAGERS_NEED_NODE_FEATURES:
        optional += [EXCLUSIVE_MOUNTS, ROOT_ROTATION, SERVED_PORTS, LOST_VOLUMES]
    if publishes_ipv6:
        optional.append(IPV6_PORTS)
    if lacks_azure():
        optional.append(NO_AZURE_BACKUPS)
    return NodeDescription(
        hostname=socket.gethostname(),
        platform=Platform(architecture=platform.machine(), os=platform.system().lower()),
        resources=capacity,
        allocatable=allocatable(cap_to_enclosing_cgroup(capacity), declared.settings),
        engine_version=VERSION,
        engine_labels=declared.engine_labels,
        data_path=data_path,
        allowance=declared.allowance,
        features=(
            REMOTE_BUILDS,
            USAGE_SAMPLES,
            VOLUME_JOBS,
            RESTORE_POINTS,
            HOST_FOLDERS,
            KEPT_FILES,
            IMAGE_PREFETCH,
            PATH_CHECKS,
            *TASK_FEATURES,
            *optional,
        ),
    )


def supports_btrfs(root: Path = Path("/")) -> bool:
    """Return whether btrfs-progs is installed, and the kernel has btrfs or loads it at the first mount."""
    for program in ("btrfs", "mkfs.btrfs"):
        if not any(os.access(f"{directory}/{program}", os.X_OK) for directory in os.get_exec_path()):
            return False
    modules = root / "lib/modules" / platform.release() / "kernel/fs/btrfs"
    return "btrfs" in (root / "proc/filesystems").read_text().split() or any(modules.glob("btrfs.ko*"))
