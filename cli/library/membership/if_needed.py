"""`--if-needed` of `init` and `join`: check whether the node is already in the requested state."""

import asyncio
from collections.abc import Collection, Mapping
from typing import Any

from pyswarm.cli.client.local.local_only import own_node_record
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.nodes.join import REPLY_TIMEOUT_SECONDS
from pyswarm.cli.settings import Settings
from pyswarm.common.node.addresses import with_port
from pyswarm.common.node.node_record import NodeRecord
from pyswarm.proto.errors import FailedPrecondition

_MISMATCH_REMEDY = 'Pass the values that the node already has, or use "pyswarm leave" and start again.'


def check_existing_node(settings: Settings, options: Mapping[str, Any], given: Collection[str]) -> NodeRecord:
    """Return this node's record. Raises FailedPrecondition when it differs from an option that is in `given`."""
    node = own_node_record(settings)
    if node is None:
        raise FailedPrecondition("this node has just left its cluster", remedy="Run the command again.")
    flags = {name: options.get(name) for name in ("advertise_addr", "listen_addr", "data_path_addr") if name in given}
    followed = options.get("advertise_name") or options.get("advertise_interface")
    if followed in (node.advertise_name, node.advertise_interface):
        flags.pop("advertise_addr", None)  # after a boot, the node may be about to notice its new address
    check_flags_match({name.replace("_", "-"): (getattr(node, name), value) for name, value in flags.items() if value})
    if (port := options.get("port", node.port)) != node.port:
        check_flags_match({"advertise-addr": (with_port(node.advertise_addr, node.port), f"port {port}")})
    check_flags_match({"raft-port": (node.raft_port, options.get("raft_port", node.raft_port))})
    if "runtime" in given:
        _check_runtime_matches(node, options.get("engine_address", ""), given)
    labels = dict(node.labels)
    check_flags_match(
        {f"label {name}": (labels.get(name), value) for name, value in options.get("node_labels", {}).items()}
    )
    return node


def _check_runtime_matches(node: NodeRecord, engine_address: str, given: Collection[str]) -> None:
    actual, requested = ("docker" if address else "native" for address in (node.engine_address, engine_address))
    check_flags_match({"runtime": (actual, requested)})
    if "docker_socket" in given:
        sockets = node.engine_address.removeprefix("unix://"), engine_address.removeprefix("unix://")
        check_flags_match({"docker-socket": sockets})


def check_flags_match(by_flag: Mapping[str, tuple[object, object]]) -> None:
    """Raise FailedPrecondition unless the actual and the requested value are equal for each flag."""
    for flag, (actual, requested) in by_flag.items():
        if actual != requested:
            raise FailedPrecondition(
                f"This node is already part of a cluster, with --{flag} {actual or 'unset'} instead of {requested}.",
                remedy=_MISMATCH_REMEDY,
            )


async def check_connected(settings: Settings, *, wait_seconds: float) -> None:
    """Raise FailedPrecondition if this node still cannot reach its managers after `wait_seconds`."""
    now = asyncio.get_running_loop().time
    deadline = now() + wait_seconds
    while True:
        problem = (await ask(settings, "status", timeout_seconds=REPLY_TIMEOUT_SECONDS)).get("trouble", {})
        if not problem.get("message"):
            return
        if now() >= deadline:
            raise FailedPrecondition(
                f"This node is already part of the cluster, but: {problem['message']}", remedy=problem.get("remedy")
            )
        await asyncio.sleep(1.0)
