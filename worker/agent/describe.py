"""What this machine is, for the scheduler: hostname, platform, capacity, and what its administrator says of it."""

import os
import platform
import socket
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import NamedTuple

from pyswarm.proto.codec.node_settings.record import NodeSettings
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.resources import GenericResource, Platform, Resources
from pyswarm.proto.version import VERSION


class DeclaredNode(NamedTuple):
    """What the administrator says of the machine in `config.toml`."""

    engine_labels: Mapping[str, str] = MappingProxyType({})
    generic: tuple[GenericResource, ...] = ()


NOTHING_DECLARED = DeclaredNode()


def declared_in(settings: NodeSettings) -> DeclaredNode:
    return DeclaredNode(dict(settings.labels), settings.node_generic_resources)


def describe_node(declared: DeclaredNode = NOTHING_DECLARED, data_path: DataPath | None = None) -> NodeDescription:
    """Return the node's description. Capacity is the whole machine's; nothing is held back for the system."""
    return NodeDescription(
        hostname=socket.gethostname(),
        platform=Platform(architecture=platform.machine(), os=platform.system().lower()),
        resources=Resources(
            nano_cpus=len(os.sched_getaffinity(0)) * 1_000_000_000,
            memory_bytes=os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
            pids=_processes_max(),
            generic=declared.generic,
        ),
        engine_version=VERSION,
        engine_labels=declared.engine_labels,
        data_path=data_path,
    )


def _processes_max() -> int:
    """Return how many processes the kernel allows at once."""
    limits = [Path("/proc/sys/kernel/pid_max"), Path("/proc/sys/kernel/threads-max")]
    return min(int(limit.read_text()) for limit in limits)
