"""The name by which messages and pages refer to a node (pure)."""

from pyswarm.proto.model.objects import Node


def node_name(node: Node) -> str:
    return node.spec.name or node.description.hostname or node.id
