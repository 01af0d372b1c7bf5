"""Check a service's privileges against the node policies: where it can run, and which stack file keys to skip (pure).

Only the nodes' stored descriptions are used; no node is queried. `manager/api/needs.py` serves the results.
"""

from collections.abc import Collection, Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.formerly_ignored import parts_of, without
from pyswarm.common.specs.privileges import (
    Privilege,
    denial_reason,
    denied_privileges,
    privileges_of,
    remedy_for,
    task_privileges,
)
from pyswarm.manager.core.scheduler.filters import CONSTRAINTS, PLATFORM
from pyswarm.manager.core.scheduler.node_index import NodeIndex
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.proto.model.objects import Node, Revision
from pyswarm.proto.model.spec import ContainerSpec, ServiceSpec, TaskSpec, mounts_of

_NAMES_MAX = 5


class SkippedKeys(Struct, frozen=True):
    """The stack file keys to skip for a service, and the warning about it."""

    keys: tuple[str, ...] = ()
    warning: str = ""


class NodePolicies:
    """The cluster's nodes, including those that are temporarily down: what a stack gets must not depend on timing.

    Nodes with the same policy are evaluated together, and so are services with the same placement.
    """

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._nodes = {node.id: node for node in nodes if not node.status.has_left}
        self._index = NodeIndex(self._nodes.values())
        self._group_cache: dict[object, list[list[Node]]] = {}

    def warnings_of(self, spec: ServiceSpec) -> list[str]:
        """Return where a valid service can run, if node policies restrict it beyond its constraints."""
        privileges = task_privileges(spec.task_template)
        groups = self._groups(spec.task_template) if privileges else []
        denying = [group for group in groups if denied_privileges(privileges, group[0].description)]
        if not denying:
            return []
        nearest = min(denying, key=lambda group: len(denied_privileges(privileges, group[0].description)))
        advice = _advice(privileges, nearest)
        if len(denying) < len(groups):
            where = _names([group for group in groups if not denied_privileges(privileges, group[0].description)])
            return [f"service {spec.name} can run only on {where}: {advice}"]
        elsewhere = [
            group for group in self._groups(TaskSpec()) if not denied_privileges(privileges, group[0].description)
        ]
        hint = f" Or change its constraints: it could run on {_names(elsewhere)}." if elsewhere else ""
        return [f"service {spec.name} will wait for a node: {advice}{hint}"]

    def keys_to_skip(
        self, spec: ServiceSpec, deployed: ContainerSpec | None, node_ids: Collection[str] = ()
    ) -> SkippedKeys:
        """Return which of the keys that earlier releases ignored must still be skipped to keep the service running.

        A key that the service already has is never skipped, even if a node has since forbidden it. A service with
        mounts must stay on `node_ids`, the nodes of its tasks, and a global service on all nodes. Nothing is skipped
        for companions, because no earlier release ran them.
        """
        container = spec.task_template.container_spec
        deployed_keys = () if deployed is None else parts_of(deployed)
        requested = {key: privileges_of(part) for key, part in parts_of(container).items() if key not in deployed_keys}
        if not requested:
            return SkippedKeys()

        # The nodes that could run the service without the requested keys.
        groups = self._groups(spec.task_template)
        needed = task_privileges(replace(spec.task_template, container_spec=without(container, requested)))
        eligible = [group for group in groups if not denied_privileges(needed, group[0].description)] or groups
        if not eligible:
            return SkippedKeys()

        def denied_keys(group: list[Node]) -> tuple[str, ...]:
            return tuple(
                key for key, privileges in requested.items() if denied_privileges(privileges, group[0].description)
            )

        deciding = self._required_groups(spec, eligible, node_ids)
        if not deciding:  # any node will do, so the most permissive ones decide
            deciding = [min(eligible, key=lambda group: len(denied_keys(group)))]
        keys = tuple(key for key in requested if any(key in denied_keys(group) for group in deciding))
        if not keys:
            return SkippedKeys()

        denied = [privilege for key in keys for privilege in requested[key]]
        advice = _advice(denied, next(filter(denied_keys, deciding)))
        return SkippedKeys(keys, f"service {spec.name} runs without {', '.join(keys)}: {advice} Then deploy again.")

    def _required_groups(
        self, spec: ServiceSpec, eligible: list[list[Node]], node_ids: Collection[str]
    ) -> list[list[Node]]:
        """Return the nodes on which the service must still be able to run; none if it may move."""
        if spec.mode.is_per_node:
            return [group for group in eligible if group[0].description.allowance is not None]
        if mounts_of(spec.task_template):
            return [[self._nodes[id]] for id in sorted(node_ids) if id in self._nodes]
        return []

    def _groups(self, template: TaskSpec) -> list[list[Node]]:
        """Return the nodes that meet a service's constraints, grouped by equal policy and GPU support."""
        key = template.placement.constraints, template.placement.platforms
        if key in self._group_cache:
            return self._group_cache[key]

        candidate_ids = self._index.candidates(template.placement.constraints)
        candidates = (
            self._nodes.values() if candidate_ids is None else [self._nodes[id] for id in sorted(candidate_ids)]
        )
        revision = Revision("", task_template=template)

        groups: dict[object, list[Node]] = {}
        for node in candidates:
            description = node.description
            info = NodeInfo(node, description.resources)
            if all(admits(info, revision) for _, admits in (CONSTRAINTS, PLATFORM)):
                denied_gpus = denied_privileges([Privilege("gpus")], description)
                policy = description.allowance, denied_gpus
                groups.setdefault(policy, []).append(node)

        self._group_cache[key] = list(groups.values())
        return self._group_cache[key]


def _advice(privileges: Sequence[Privilege], group: list[Node]) -> str:
    description = group[0].description
    remedy = remedy_for(privileges, description, node_name(group[0]))
    return f"{denial_reason(privileges, description)} on {_names([group])}. {remedy}"


def _names(groups: Collection[list[Node]]) -> str:
    names = [node_name(node) for group in groups for node in group[:_NAMES_MAX]][:_NAMES_MAX]
    more = sum(map(len, groups)) - len(names)
    return ", ".join(sorted(names)) + (f" and {more} more" if more else "")
