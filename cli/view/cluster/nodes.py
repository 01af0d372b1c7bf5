"""Rows for `node ls`, and text for `node inspect --pretty`."""

from collections.abc import Sequence

from pyswarm.cli.view.pretty import Field, render_fields
from pyswarm.cli.view.table import Column, Row, column
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.rules.network.path_encryption import why_plain
from pyswarm.common.rules.silent_nodes import silent_node_warnings
from pyswarm.common.specs.devices.generic_resources import as_text
from pyswarm.common.values.units import format_bytes, format_nano_cpus
from pyswarm.proto.model.networks import DataPath
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.resources import Resources, platform_text
from pyswarm.proto.model.states import NodeState, Reachability, Role

NODE_COLUMNS = (
    Column("ID", lambda row: f"{row['ID']} {'*' if row['Self'] else ' '}", "ID"),
    column("HOSTNAME", "Hostname"),
    column("STATUS", "Status"),
    column("AVAILABILITY", "Availability"),
    column("MANAGER STATUS", "ManagerStatus"),
    column("ENGINE VERSION", "EngineVersion"),
)
_WARNINGS_SHOWN = 10


def node_columns(nodes: Sequence[Node]) -> tuple[Column, ...]:
    """Return Docker's columns, plus PLATFORM if the platforms differ, and the others where they apply."""
    columns: tuple[Column, ...] = NODE_COLUMNS
    if len({node_platform(node) for node in nodes} - {""}) > 1:
        columns += (column("PLATFORM", "Platform"),)
    if any(node.status.conditions for node in nodes):
        columns += (column("CONDITIONS", "Conditions"),)
    if any(node.description.reboot_reason for node in nodes):
        columns += (column("REBOOT", "Reboot"),)
    if len(nodes) > 1 and any(map(plain_label, nodes)):
        columns += (column("UNENCRYPTED", "Unencrypted"),)
    return columns


def plain_label(node: Node) -> str:
    """Return in a few words why traffic between this node and others cannot be encrypted; "" if it can."""
    cause = why_plain(node, node.description.hostname)
    return "" if cause is None else cause.label


def node_platform(node: Node) -> str:
    """Return `linux/amd64`, or `windows/amd64 (docker)` for an Engine node; "" if the node has not reported it."""
    text, runtime = platform_text(node.description.platform), node.description.runtime
    return f"{text} ({runtime})" if runtime else text


def node_row(node: Node, *, self_id: str) -> Row:
    """Return the node as a row; `self_id` is the node that answered."""
    return {
        "ID": node.id,
        "Hostname": node.description.hostname,
        "Status": node.status.state.name.title(),
        "Availability": node.spec.availability.name.title(),
        "ManagerStatus": manager_status(node),
        "EngineVersion": node.description.engine_version,
        "Platform": node_platform(node),
        "Self": node.id == self_id,
        "TLSStatus": "Ready",
        "Conditions": ",".join(condition.type for condition in node.status.conditions),
        "Reboot": "Required" if node.description.reboot_reason else "",
        "Unencrypted": plain_label(node),
    }


def manager_status(node: Node) -> str:
    """Return Leader, Reachable, Unreachable, or "" for a worker."""
    status = node.manager_status
    if status is None:
        return ""
    if status.leader:
        return "Leader"
    return "Unknown" if status.reachability is Reachability.UNSET else status.reachability.name.title()


def node_pretty(node: Node) -> str:
    return render_fields(node_fields(node))


def node_fields(node: Node) -> list[Field]:
    description, status = node.description, node.status
    manager = node.manager_status
    return [
        ("ID", node.id),
        ("Labels", dict(sorted(node.spec.labels.items()))),
        ("Hostname", description.hostname),
        ("Joined at", rfc3339_micros(node.created_at)),
        ("Role", node.role.name.title()),
        (
            "Status",
            {
                "State": status.state.name.title(),
                "Message": status.message,
                "Availability": node.spec.availability.name.title(),
                "Address": status.addr,
            },
        ),
        ("Conditions", [f"{item.with_remedy} (since {rfc3339_micros(item.since)})" for item in status.conditions]),
        ("Reboot Required", description.reboot_reason),
        ("Reboot Error", description.reboot_error),
        (
            "Manager Status",
            {
                "Address": manager.addr,
                "Raft Status": manager.reachability.name.title(),
                "Leader": "Yes" if manager.leader else "No",
            }
            if manager is not None
            else {},
        ),
        (
            "Platform",
            {"Operating System": description.platform.os, "Architecture": description.platform.architecture},
        ),
        ("Runtime", description.runtime),
        ("Resources", _resources(description.resources)),
        ("Allocatable", {} if description.allocatable is None else _resources(description.allocatable)),
        ("Data Path", _data_path(description.data_path)),
        ("Network Troubles", network_problems(node)),
        ("Engine Version", description.engine_version),
        ("Engine Labels", dict(sorted(description.engine_labels.items()))),
    ]


def node_warnings(nodes: Sequence[Node]) -> list[str]:
    """Return the first few warnings about silent nodes, node conditions, network problems and pending role changes."""
    ready = [node for node in nodes if node.status.state is NodeState.READY]
    warnings = silent_node_warnings(nodes)
    warnings += [
        f"{node.description.hostname}: {item.with_remedy}" for node in nodes for item in node.status.conditions
    ]
    warnings += [f"{node.description.hostname}: {text}" for node in ready for text in network_problems(node)]
    warnings += filter(None, map(pending_role_change, nodes))
    if (more := len(warnings) - _WARNINGS_SHOWN) > 0:
        warnings[_WARNINGS_SHOWN:] = [f"and {more} more: run `pyswarm node inspect` to see each node's warnings"]
    return warnings


def pending_role_change(node: Node) -> str:
    """Describe the node's pending role change, with a remedy. Return "" if there is none."""
    name = node.description.hostname or node.id
    if node.spec.role is Role.MANAGER and node.manager_status is None:
        return (
            f"{name} is not a manager yet: it has to get its certificate, copy the cluster's state and join the "
            f"others. Run `pyswarm info` on a manager and `pyswarm doctor` on {name} for the cause."
        )
    if node.spec.role is Role.WORKER and node.role is Role.MANAGER:
        return (
            f"{name} is not a worker yet: the leader has to remove it from the managers. "
            "`pyswarm raft status` shows whether they can make changes."
        )
    return ""


def network_problems(node: Node) -> list[str]:
    """Return the network problems that the node reports, each with its remedy."""
    return [f"{item.what.rstrip('.')}. {item.remedy}".rstrip() for item in node.status.network_troubles]


def _resources(resources: Resources) -> dict[str, str]:
    return {
        "CPUs": format_nano_cpus(resources.nano_cpus),
        "Memory": format_bytes(resources.memory_bytes),
        "Processes": str(resources.pids or ""),
        "Generic": ", ".join(map(as_text, resources.generic)),
    }


def _data_path(path: DataPath | None) -> dict[str, str]:
    if path is None:
        return {}
    return {
        "Address": path.address,
        "Local Address": path.local_address and f"{path.local_address} (behind NAT)",
        "MTU": str(path.mtu or ""),
        "Overlay Networks": "Yes" if path.has_overlay else f"No: {path.lacks}".removesuffix(": "),
        "Routing Mesh": "Yes" if path.has_mesh else "No",
        "Encryption": "Yes" if path.public_key else "No",
        "Public Key": path.rotated_key or path.public_key,
        "Next Public Key": path.next_key,
    }
