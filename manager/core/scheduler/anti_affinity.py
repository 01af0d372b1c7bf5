"""Index the anti-affinities of placed tasks by the service name or label that they select.

`service!=web` on a node concerns only `web`, so no other service should have to check it. The index is mutable, and is
owned by node_table.py.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping

from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.proto.model.objects import Node, Service


def label_value(node: Node, key: str) -> str:
    """Return the value of `node.labels.NAME` or `engine.labels.NAME`, "" where the node has no such label."""
    if key.startswith("engine.labels."):
        return node.description.engine_labels.get(key.removeprefix("engine.labels."), "")
    return node.spec.labels.get(key.removeprefix("node.labels."), "")


class AntiAffinityIndex:
    """Counts each pair of node and anti-affinity once, however many tasks on the node have it."""

    def __init__(self) -> None:
        self._counts: defaultdict[tuple[str, str], defaultdict[str, Counter[str]]] = defaultdict(
            lambda: defaultdict(Counter)
        )
        """By service label ("" for the name) and its value, then by the topology label ("" for the node itself): the
        number of nodes with each value.
        """

    def add(self, node: Node, affinity: str) -> None:
        self._count(node, affinity, 1)

    def remove(self, node: Node, affinity: str) -> None:
        self._count(node, affinity, -1)

    def forbidden_domains(self, service: Service) -> Mapping[str, Mapping[str, int]]:
        """Return the topology values that anti-affinities forbid to a service, by label ("" for the node itself)."""
        refused: dict[str, Mapping[str, int]] = {}
        for label, value in (("", service.spec.name), *service.spec.labels.items()):
            for domain, values in self._counts.get((label, value.casefold()), {}).items():
                refused[domain] = values if domain not in refused else {**refused[domain], **values}
        return refused

    def __bool__(self) -> bool:
        return bool(self._counts)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, AntiAffinityIndex) and self._counts == other._counts

    __hash__ = None  # type: ignore[assignment]

    def _count(self, node: Node, text: str, delta: int) -> None:
        affinity = parse_affinity(text)
        value = label_value(node, affinity.domain) if affinity.domain else node.id
        if not value:
            return  # a node without the label shares nothing
        key = (affinity.label, affinity.value.casefold())
        domains = self._counts[key]
        domains[affinity.domain][value] += delta
        if not domains[affinity.domain][value]:
            del domains[affinity.domain][value]
            if not domains[affinity.domain]:
                del domains[affinity.domain]
        if not domains:
            del self._counts[key]
