"""Index of nodes by the attributes that constraints test, so that only candidate nodes are checked (pure).

Values are compared as in placement.py: case-insensitively, and with architecture names as images spell them. `node.ip`
tests for a network and is not indexed.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from pyswarm.common.specs.constraint import LABEL_PREFIXES, Constraint, parse_constraint
from pyswarm.manager.core.tasks.constraints import normal_architecture
from pyswarm.proto.model.objects import Node

_ATTRIBUTE_GETTERS: Final[Mapping[str, Callable[[Node], str]]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.description.hostname,
    "node.role": lambda node: node.role.name,
    "node.platform.os": lambda node: node.description.platform.os,
    "node.platform.arch": lambda node: normal_architecture(node.description.platform.architecture),
}

_Ids = dict[tuple[str, str], list[str]]


class NodeIndex:
    """Built lazily, since most clusters have few constraints. Valid as long as no node changes."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._nodes = tuple(nodes)
        self._ids: dict[str, _Ids] = {}
        """The indexes built so far: one for all labels, and one for each other key."""

    def nodes_matching(self, constraint: Constraint) -> Collection[str] | None:
        """Return the ids of the nodes that match `key==value`, or None if the key is not indexed."""
        key, value = constraint.key, constraint.value
        is_label = key.startswith(LABEL_PREFIXES)
        if not is_label and key not in _ATTRIBUTE_GETTERS:
            return None
        name = "labels" if is_label else key
        if (index := self._ids.get(name)) is None:
            index = self._ids[name] = self._by_label() if is_label else self._by_attribute(key)
        value = normal_architecture(value) if key == "node.platform.arch" else value
        return index.get((key, value.casefold()), ())

    def candidates(self, constraints: Iterable[str]) -> Collection[str] | None:
        """Return the ids of the nodes that may meet all `constraints`, or None if the index rules out no node."""
        smallest: Collection[str] | None = None
        for constraint in map(parse_constraint, constraints):
            if constraint.is_equal and (ids := self.nodes_matching(constraint)) is not None:
                smallest = ids if smallest is None or len(ids) < len(smallest) else smallest
        return smallest

    def excluded(self, constraints: Iterable[str]) -> int:
        """Return an upper bound on the number of nodes that fail constraints of the form `key!=value`."""
        id_sets = [self.nodes_matching(parse_constraint(text)) for text in constraints]
        return sum(len(self._nodes) if ids is None else len(ids) for ids in id_sets)

    def _by_label(self) -> _Ids:
        ids: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
        for node in self._nodes:
            for name, value in node.spec.labels.items():
                ids[f"node.labels.{name}", value.casefold()].append(node.id)
            for name, value in node.description.engine_labels.items():
                ids[f"engine.labels.{name}", value.casefold()].append(node.id)
        return dict(ids)

    def _by_attribute(self, key: str) -> _Ids:
        ids: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
        value_of = _ATTRIBUTE_GETTERS[key]
        for node in self._nodes:
            ids[key, value_of(node).casefold()].append(node.id)
        return dict(ids)
