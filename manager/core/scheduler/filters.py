"""Scheduler filters: which nodes can take a task, and the messages for those that cannot (pure).

Each filter checks one requirement, and the first filter that rejects a node provides the message. The `FIXED` filters
depend only on the node itself, so they are evaluated once for all tasks with the same requirements. The results of the
other filters change with every task that is placed (`has_capacity`).
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable
from typing import Protocol

from pyswarm.common.rules.node_support.agent_features import CLUSTER_VOLUMES, unmet_requirements
from pyswarm.common.rules.node_support.platforms import admits_platform
from pyswarm.common.specs.privileges import denial_reason, denied_privileges, task_privileges
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.tasks.conditions import severity_of, worst_condition
from pyswarm.manager.core.tasks.network_support import network_requirement, why_unsupported
from pyswarm.manager.core.tasks.node_support import is_fixed_by_upgrade, missing_features
from pyswarm.manager.core.tasks.placement import is_lost, satisfies
from pyswarm.manager.core.tasks.rooms import host_ports, is_port_name
from pyswarm.proto.model.conditions import Severity
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Revision, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode, StateReason, known_reason
from pyswarm.proto.model.resources import NO_RESOURCES, Resources
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import Availability, NodeState

Filter = Callable[[NodeInfo, Revision], bool]


class AffinityFilter(Protocol):
    """The interface of the filter in affinity.py, which this module cannot import without creating a cycle."""

    def admits(self, info: NodeInfo, /) -> bool: ...
    def mount_refusal(self, info: NodeInfo, /) -> str: ...


def is_ready(info: NodeInfo) -> bool:
    return info.node.status.state is NodeState.READY and info.node.spec.availability is Availability.ACTIVE


def _ready(info: NodeInfo, revision: Revision) -> bool:
    return is_ready(info)


def _resources(info: NodeInfo, revision: Revision) -> bool:
    requested = reservations_of(revision.task_template)
    if requested == NO_RESOURCES:
        return True
    return not missing_resources(info, requested) and all(map(is_port_name, info.kept_for_others(revision)))


def missing_resources(info: NodeInfo, requested: Resources) -> tuple[str, ...]:
    """Return the names of the requested resources that a node does not have enough of."""
    free = info.free
    has_pids = bool(info.node.description.resources.pids)
    checks = [
        ("CPUs", requested.nano_cpus > max(0, free.nano_cpus)),
        ("memory", requested.memory_bytes > max(0, free.memory_bytes)),
        # A node that reports no process limit is assumed to have enough.
        ("processes", has_pids and requested.pids > max(0, free.pids)),
    ]
    names = [name for name, is_short in checks if is_short]
    generic = info.generic
    return (
        *names,
        *(need.kind for need in requested.generic if generic is None or generic.left(need.kind) < need.count),
    )


def _constraints(info: NodeInfo, revision: Revision) -> bool:
    return satisfies(info.node, revision.task_template.placement.constraints)


def _platform(info: NodeInfo, revision: Revision) -> bool:
    return admits_platform(revision.task_template.placement, info.node.description.platform)


def _networks(info: NodeInfo, revision: Revision) -> bool:
    return not revision.task_template.networks or not network_refusal(info, revision)


def network_refusal(info: NodeInfo, revision: Revision) -> str:
    """Return why a node cannot put a task on the networks of this revision, "" when it can."""
    networks = revision.task_template.networks
    if info.node.description.runtime:
        # The missing feature "routes" explains this better than a network that the user never named.
        networks = tuple(network for network in networks if network.network_id != PROXY_NETWORK_ID)
    return why_unsupported(info.node, network_requirement(networks, info.encrypted))


def _privileges(info: NodeInfo, revision: Revision) -> bool:
    privileges = task_privileges(revision.task_template)
    return not privileges or not denied_privileges(privileges, info.node.description)


def privileges_refusal(info: NodeInfo, revision: Revision) -> str:
    """Return which privileges a node denies to a task of this revision, or "" if it allows all of them."""
    return denial_reason(task_privileges(revision.task_template), info.node.description)


def _features(info: NodeInfo, revision: Revision) -> bool:
    return not features_lacking(info, revision)


def features_lacking(info: NodeInfo, revision: Revision) -> list[str]:
    return missing_features(info.node, revision, info.cluster_images)


def _features_refusal(info: NodeInfo, revision: Revision) -> str:
    missing = features_lacking(info, revision)
    if CLUSTER_VOLUMES in missing and not info.node.description.runtime:
        return NO_POOL
    if unmet := unmet_requirements(info.node, missing):
        return unmet[0].message
    return AGENT_VERSION[0] if is_fixed_by_upgrade(info.node, missing) else f"no support for {', '.join(missing)}"


def _conditions(info: NodeInfo, revision: Revision) -> bool:
    if not info.node.status.conditions:
        return True
    severity = severity_of(info.node, revision.task_template.networks)
    return not severity or severity <= info.tolerated(revision)


def condition_type(info: NodeInfo, revision: Revision) -> str:
    """Return the type of the node's worst condition that affects tasks of this revision, "" if there is none."""
    condition = worst_condition(info.node, revision.task_template.networks)
    return "" if condition is None else condition.type


def lowest_severity(infos: Iterable[NodeInfo], revision: Revision) -> Severity:
    """Return the lowest severity of conditions among the nodes that are eligible for a revision, full or not.

    Tasks are placed on nodes up to that severity, so they are still scheduled when every eligible node has a condition.
    Nodes in state UNKNOWN are included, because after an election the first node to reconnect may be the broken one.
    """
    lowest = Severity.UNRESPONSIVE
    for info in infos:
        node = info.node
        severity = severity_of(node, revision.task_template.networks)
        is_active = node.spec.availability is Availability.ACTIVE and not is_lost(node)
        if severity < lowest and is_active and all(admits(info, revision) for _, admits in _ELIGIBILITY):
            lowest = severity
            if not lowest:
                break
    return lowest


def _host_port(info: NodeInfo, revision: Revision) -> bool:
    if not revision.ports:
        return True
    is_in_use = any(map(info.uses, host_ports(revision.ports)))
    return not is_in_use and not any(map(is_port_name, info.kept_for_others(revision)))


def _max_replicas(info: NodeInfo, revision: Revision) -> bool:
    limit = revision.task_template.placement.max_replicas
    return not limit or info.tasks_of_service.get(revision.service_id, 0) < limit


READY = ("not available for new tasks", _ready)
RESOURCES = ("insufficient resources", _resources)
CONSTRAINTS = ("scheduling constraints not satisfied", _constraints)
PLATFORM = ("unsupported platform", _platform)
NETWORKS = ("networks not available", _networks)
PRIVILEGES = ("not allowed by the node", _privileges)
AGENT_VERSION = ("agent too old for this service", _features)
CONDITIONS = ("node condition", _conditions)
HOST_PORT = ("host-mode port already in use", _host_port)
MAX_REPLICAS = ("max replicas per node limit exceed", _max_replicas)

_NODE_COUNT = re.compile(r" on \d+ nodes?$")

NO_POOL = "cluster volumes need btrfs-progs and a current agent"

AFFINITY = "service affinity not satisfied"

ALL: tuple[tuple[str, Filter], ...] = (
    READY,
    RESOURCES,
    CONSTRAINTS,
    PLATFORM,
    NETWORKS,
    PRIVILEGES,
    AGENT_VERSION,
    HOST_PORT,
    MAX_REPLICAS,
    CONDITIONS,
)
"""In evaluation order. Affinity comes last, as it also depends on other nodes."""

_ELIGIBILITY = (CONSTRAINTS, PLATFORM, NETWORKS, PRIVILEGES, AGENT_VERSION)

FIXED = (READY, *_ELIGIBILITY, CONDITIONS)


def refusal(
    info: NodeInfo, revision: Revision, affinity_filter: AffinityFilter | None = None, *, is_bound_to_node: bool = False
) -> str:
    """Return why a node cannot take a task of this revision, or "" when it can.

    Set `is_bound_to_node` if the task can run on no other node. A node that is only degraded then accepts it.
    """
    reason = next((reason for reason, admits in ALL if not admits(info, revision)), "")

    if reason == CONDITIONS[0]:
        is_tolerated = is_bound_to_node and severity_of(info.node, revision.task_template.networks) <= Severity.DEGRADED
        if not is_tolerated:
            return f"{reason} {condition_type(info, revision)}"
        reason = ""  # this is the last filter, so the node has passed all others

    if not reason:
        if affinity_filter is None or affinity_filter.admits(info):
            return ""
        return affinity_filter.mount_refusal(info) or AFFINITY

    # These filters can say what the node lacks.
    if reason == AGENT_VERSION[0]:
        return _features_refusal(info, revision)
    if reason == PRIVILEGES[0]:
        return privileges_refusal(info, revision)
    if reason == NETWORKS[0]:
        return network_refusal(info, revision)
    return reason


def passes_fixed_filters(info: NodeInfo, revision: Revision) -> bool:
    """Whether a node can take a task of this revision, provided that it has capacity."""
    return all(admits(info, revision) for _, admits in FIXED)


def has_capacity(info: NodeInfo, revision: Revision, affinity_filter: AffinityFilter | None = None) -> bool:
    """Whether a node has capacity for another task of this revision. Checks only the filters that are not `FIXED`."""
    template = revision.task_template
    requested = reservations_of(template)
    return (
        (requested == NO_RESOURCES or not missing_resources(info, requested))
        and (not revision.ports or _host_port(info, revision))
        and not (info.rooms.slots and info.kept_for_others(revision))
        and (not template.placement.max_replicas or _max_replicas(info, revision))
        and (affinity_filter is None or affinity_filter.admits(info))
    )


def explain(refusals: Counter[str]) -> StateReason:
    """Return the state reason for a task that fits on no node, listing the most frequent refusal first."""
    ordered = sorted(refusals.items(), key=lambda item: (-item[1], item[0]))
    parts = [f"{reason} on {count} node{'s' if count != 1 else ''}" for reason, count in ordered]
    return ReasonCode.NO_SUITABLE_NODE.of(refusals="; ".join(parts) or "the cluster has no nodes")


def has_same_reasons(first: TaskStatus, second: TaskStatus) -> bool:
    """Whether two pending tasks wait for the same reasons. Node counts are ignored: they change all the time."""
    if first.err == second.err:
        return True
    if not first.err:
        return False
    refusals = _refusals_in(first)
    return bool(refusals) and refusals == _refusals_in(second)


def _refusals_in(status: TaskStatus) -> frozenset[str]:
    reason = known_reason(status.reason)
    parts = reason.args["refusals"].split("; ") if reason.code == ReasonCode.NO_SUITABLE_NODE else ()
    return frozenset([_NODE_COUNT.sub("", part) for part in parts])
