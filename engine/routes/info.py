"""`/info`: this node, its containers and images, and its cluster."""

import asyncio
import hashlib
import os
import platform
import uuid
from pathlib import Path

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.info import Json, Machine, info_json
from pyswarm.common.node.settings_file import effective_settings
from pyswarm.common.node_config.parse import DEFAULT_SETTINGS, settings_of
from pyswarm.engine.docker_json.version_changes import for_client
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.responses import Response, json_response
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.info_events import swarm_info
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import runtime_pb2 as pb

routes = Routes()


@routes.on("GET", "/info")
async def info(request: Request) -> Response:
    node = request.node
    result, own_warnings = await _node_info(node) if node.has_local_access else (_public_info(node), [])
    swarm, warnings = await swarm_info(node)
    result |= {"Swarm": swarm, "Warnings": [*warnings, *own_warnings] or None}
    return json_response(for_client("info", result, request.versions))


async def _node_info(node: Node) -> tuple[Json, list[str]]:
    runtime, containers, images = await asyncio.gather(
        node.runtime.GetVersion(pb.GetVersionRequest()),
        node.runtime.ListContainers(pb.ListContainersRequest()),
        node.runtime.ListImages(pb.ListImagesRequest()),
    )
    effective = effective_settings(node.paths)
    result = info_json(
        _machine(node.paths), runtime, containers.containers, settings_of(effective.settings),
        images=len(images.images), now=SYSTEM_CLOCK.now(), newest=node.newest_version,
    )  # fmt: skip
    return result, [f"WARNING: {warning}" for warning in effective.warnings]


def _public_info(node: Node) -> Json:
    """Return the info that viewers and operators see: the machine, without its containers, images and settings."""
    runtime = pb.RuntimeVersion(kernel=os.uname().release)
    machine, now = _machine(node.paths), SYSTEM_CLOCK.now()
    return info_json(machine, runtime, (), DEFAULT_SETTINGS, images=0, now=now, newest=node.newest_version)


def _machine(paths: NodePaths) -> Machine:
    system = os.uname()
    try:
        os_release = platform.freedesktop_os_release()
    except OSError:
        os_release = {}
    # The machine id must not be exposed on the network: machine-id(5).
    identity = f"pyswarm {_read('/etc/machine-id') or system.nodename} {paths.root}"
    return Machine(
        id=str(uuid.UUID(bytes=hashlib.sha256(identity.encode()).digest()[:16], version=4)),
        name=system.nodename,
        architecture=system.machine,
        os_release=os_release,
        root=str(paths.data_root),
        has_ip_forwarding=_read("/proc/sys/net/ipv4/ip_forward") == "1",
    )


def _read(file: str) -> str:
    try:
        return Path(file).read_text().strip()
    except OSError:
        return ""
