"""Whether a node meets placement constraints (pure)."""

import ipaddress
from collections.abc import Sequence

from pyswarm.common.specs.constraint import Constraint, parse_constraint
from pyswarm.proto.model.objects import Node


def satisfies(node: Node, constraints: Sequence[str]) -> bool:
    return not constraints or all(matches(node, parse_constraint(text)) for text in constraints)


def matches(node: Node, constraint: Constraint) -> bool:
    """Whether a node meets one constraint. Values compare without case; a missing label equals the empty string."""
    return _equals(node, constraint) is constraint.is_equal


def _equals(node: Node, constraint: Constraint) -> bool:
    key, expected = constraint.key, constraint.value
    if key == "node.ip":
        return _address_in(node.status.addr, expected)
    if key.startswith("node.labels."):
        value = node.spec.labels.get(constraint.label or "", "")
    elif key.startswith("engine.labels."):
        value = node.description.engine_labels.get(constraint.label or "", "")
    elif key == "node.platform.arch":
        return normal_architecture(node.description.platform.architecture) == normal_architecture(expected)
    else:
        value = {
            "node.id": node.id,
            "node.hostname": node.description.hostname,
            "node.role": node.role.name,
            "node.platform.os": node.description.platform.os,
        }[key]
    return value.casefold() == expected.casefold()


def _address_in(address: str, network: str) -> bool:
    try:
        return ipaddress.ip_address(address) in ipaddress.ip_network(network, strict=False)
    except ValueError:
        return False


_ARCHITECTURES = {"x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64"}


def normal_architecture(name: str) -> str:
    """Normalize an architecture name: uname reports x86_64 and aarch64 where images use amd64 and arm64."""
    return _ARCHITECTURES.get(name.lower(), name.lower())
