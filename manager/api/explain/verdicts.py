"""Every scheduler filter's verdict on every node for a task, grouped by equal verdicts, with remedies (pure).

This serves `why`, and walks over all nodes and all tasks, which scheduling never does. It calls the scheduler's own
filters (filters.py), so an explanation cannot differ from the real decision.
"""

from collections.abc import Mapping, Sequence
from shlex import quote

from msgspec import Struct

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.node_support.agent_features import (
    CLUSTER_VOLUMES,
    PRIVATE_PORTS,
    required_features,
    unmet_requirements,
)
from pyswarm.common.rules.silent_nodes import SILENT_REMEDY, is_silent
from pyswarm.common.specs.constraint import parse_constraint
from pyswarm.common.specs.port_access import Access
from pyswarm.common.specs.privileges import remedy_for, task_privileges
from pyswarm.common.specs.storage.cluster_volumes import INSTALL_REMEDY
from pyswarm.manager.core.scheduler.affinity import RevisionAffinityFilter, affinity_filter_for
from pyswarm.manager.core.scheduler.filters import (
    AFFINITY,
    AGENT_VERSION,
    ALL,
    CONDITIONS,
    CONSTRAINTS,
    HOST_PORT,
    MAX_REPLICAS,
    NETWORKS,
    PLATFORM,
    PRIVILEGES,
    READY,
    RESOURCES,
    condition_type,
    features_lacking,
    missing_resources,
    network_refusal,
    privileges_refusal,
)
from pyswarm.manager.core.scheduler.mounts.single_node import single_node_remedy
from pyswarm.manager.core.scheduler.mounts.writers import ExclusiveFilter, exclusive_mount_remedy
from pyswarm.manager.core.scheduler.node_info import NodeInfo
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.prefetch import active_predecessor
from pyswarm.manager.core.tasks.constraints import matches
from pyswarm.manager.core.tasks.names import node_reference
from pyswarm.manager.core.tasks.network_support import ENGINE_NO_OVERLAY, NO_ENCRYPTION, NOT_REPORTED
from pyswarm.manager.core.tasks.node_support import CLUSTER_IMAGES, is_fixed_by_upgrade
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.prefetch import fits_nowhere
from pyswarm.manager.core.tasks.rooms import host_ports, is_port_name
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.objects import Node, Revision
from pyswarm.proto.model.resources import WINDOWS, platform_text
from pyswarm.proto.model.spec import reservations_of
from pyswarm.proto.model.states import Availability

NAMES: Mapping[str, str] = {
    READY[0]: "ready",
    RESOURCES[0]: "resources",
    CONSTRAINTS[0]: "constraints",
    PLATFORM[0]: "platform",
    NETWORKS[0]: "networks",
    PRIVILEGES[0]: "allowance",
    AGENT_VERSION[0]: "agent version",
    HOST_PORT[0]: "host port",
    MAX_REPLICAS[0]: "max replicas",
    CONDITIONS[0]: "conditions",
    AFFINITY: "affinity",
}
"""The filters' display names, in evaluation order."""

EXCLUSIVE_MOUNT = "exclusive mount"
SINGLE_NODE = "single-node volume"
FEATURES = "features"
"""The display name of the agent version filter when upgrading the node would not help."""

_ADVISED_GROUPS_MAX = 10
_KEPT = ", counting what is kept for a replica's next task"
_RESOURCE_NAMES = {"cpus": "CPUs", "pids": "processes"}
_TOO_LITTLE = "too little "
_RESERVE_NOTHING = {"CPUs": "--reserve-cpu 0", "memory": "--reserve-memory 0", "processes": "--reserve-pids 0"}


class Verdict(Struct, frozen=True):
    """One filter's verdict. `refusal` is the reason for rejecting the node, or "" if the filter accepts it."""

    filter: str
    refusal: str = ""


class NodeGroup(Struct, frozen=True):
    """Nodes on which all filters have the same verdicts."""

    nodes: tuple[str, ...]
    verdicts: tuple[Verdict, ...]

    @property
    def refusals(self) -> int:
        return sum(bool(verdict.refusal) for verdict in self.verdicts)


def node_groups(snapshot: Snapshot, revision: Revision) -> tuple[NodeGroup, ...]:
    """Return the verdicts on every node for one more task of a revision, the groups with the fewest refusals first."""
    table = NodeTable(snapshot)
    _free_room_of_replaced_tasks(snapshot, revision.service_id, table)
    affinity_filter = affinity_filter_for(snapshot, revision, table)
    nodes_by_verdicts: dict[tuple[Verdict, ...], list[str]] = {}
    for info in table.infos.values():
        name = node_reference(snapshot, info.node.id)
        nodes_by_verdicts.setdefault(verdicts_on(info, revision, affinity_filter), []).append(name)
    groups = [NodeGroup(tuple(sorted(nodes)), verdicts) for verdicts, nodes in nodes_by_verdicts.items()]
    return tuple(sorted(groups, key=lambda group: (group.refusals, -len(group.nodes), group.nodes)))


def _free_room_of_replaced_tasks(snapshot: Snapshot, service_id: str, table: NodeTable) -> None:
    """A task that would stop first is no obstacle to its replacement. Of several on a node, each frees only its own."""
    blocked = filter(fits_nowhere, snapshot.tasks_by_id(service_id).values())
    predecessors = filter(None, (active_predecessor(snapshot, task, table) for task in blocked))
    by_node = {task.node_id: (task, revision) for task, revision in predecessors}
    for task, revision in by_node.values():
        table.take_off_node(task, revision)


def remedies(snapshot: Snapshot, revision: Revision, groups: Sequence[NodeGroup]) -> tuple[str, ...]:
    """Return remedies for the nodes that the fewest filters reject, one for each such filter."""
    if not groups:
        return ("Join a node to the cluster: `pyswarm join-token worker` prints the command.",)
    if not groups[0].refusals:
        return ()
    by_name = {node_reference(snapshot, node.id): node for node in snapshot.nodes()}
    # Lost nodes may never return, as after a restore, so the best of the others get their remedies too.
    up = [group for group in groups if not is_lost(by_name[group.nodes[0]])]
    rankings = (groups[:_ADVISED_GROUPS_MAX], up[:_ADVISED_GROUPS_MAX])
    nearest = [group for ranked in rankings for group in ranked if group.refusals == ranked[0].refusals]
    advice = [
        _remedy(verdict, revision, by_name[group.nodes[0]], group.nodes[0])
        for group in dict.fromkeys(nearest)
        for verdict in group.verdicts
        if verdict.refusal
    ]
    return tuple(dict.fromkeys(advice))


def verdicts_on(
    info: NodeInfo, revision: Revision, affinity_filter: RevisionAffinityFilter | None
) -> tuple[Verdict, ...]:
    verdicts = [
        Verdict(
            _filter_name(reason, info, revision),
            "" if admits(info, revision) else _refusal_text(reason, info, revision),
        )
        for reason, admits in ALL
        if reason != NETWORKS[0] or revision.task_template.networks
        if reason != PRIVILEGES[0] or task_privileges(revision.task_template)
        if reason != AGENT_VERSION[0] or required_features(revision) or info.node.description.runtime
    ]
    breaks_affinity = affinity_filter is not None and not affinity_filter.meets_affinities(info)
    if affinity_filter is not None and affinity_filter.exclusive is not None:
        verdicts.append(Verdict(EXCLUSIVE_MOUNT, _exclusive_refusal(affinity_filter.exclusive, info, revision)))
    if affinity_filter is not None and affinity_filter.single_node is not None:
        verdicts.append(Verdict(SINGLE_NODE, affinity_filter.single_node.refusal(info)))
    affinities = ", ".join(revision.task_template.placement.affinities) or "anti-affinity of other services"
    return (*verdicts, Verdict(NAMES[AFFINITY], affinities if breaks_affinity else ""))


def _exclusive_refusal(exclusive: ExclusiveFilter, info: NodeInfo, revision: Revision) -> str:
    """The scheduler names the writer's service, which reads like a rival if it is the one that is being explained."""
    conflict = exclusive.conflict(info.node)
    if conflict is not None:
        claim, holder = conflict
        if holder.service == revision.service_name:
            return f"exclusive {claim.label} in use by a task of the same service"
    return exclusive.refusal(info)


def _filter_name(reason: str, info: NodeInfo, revision: Revision) -> str:
    if reason == AGENT_VERSION[0] and not is_fixed_by_upgrade(info.node, features_lacking(info, revision)):
        return FEATURES
    return NAMES[reason]


def _refusal_text(reason: str, info: NodeInfo, revision: Revision) -> str:
    node, template = info.node, revision.task_template
    if reason == READY[0]:
        return node.status.state.name.lower() if is_lost(node) else _availability(node)
    if reason == RESOURCES[0]:
        return _resources_text(info, revision)
    if reason == CONSTRAINTS[0]:
        return ", ".join(_unmet_constraints(node, revision))
    if reason == PLATFORM[0]:
        return f"is {node.description.platform.os}/{node.description.platform.architecture}"
    if reason == NETWORKS[0]:
        return network_refusal(info, revision)
    if reason == PRIVILEGES[0]:
        return privileges_refusal(info, revision)
    if reason == AGENT_VERSION[0]:
        return f"lacks {', '.join(features_lacking(info, revision))}"
    if reason == CONDITIONS[0]:
        return condition_type(info, revision)
    if reason == HOST_PORT[0]:
        return _ports_text(info, revision)
    return f"has {template.placement.max_replicas} already"


def _resources_text(info: NodeInfo, revision: Revision) -> str:
    if missing := missing_resources(info, reservations_of(revision.task_template)):
        return _TOO_LITTLE + ", ".join(missing)
    kept = [name.removeprefix("generic ") for name in info.kept_for_others(revision) if not is_port_name(name)]
    return _TOO_LITTLE + ", ".join(_RESOURCE_NAMES.get(name, name) for name in kept) + _KEPT


def _ports_text(info: NodeInfo, revision: Revision) -> str:
    if taken := sorted(port for port in host_ports(revision.ports) if info.uses(port)):
        return ", ".join(f"{number}/{protocol} is taken" for number, protocol in taken)
    kept = sorted(filter(is_port_name, info.kept_for_others(revision)))
    return ", ".join(f"{name.removeprefix('port ')} is taken" for name in kept) + _KEPT


def _unmet_constraints(node: Node, revision: Revision) -> list[str]:
    constraints = revision.task_template.placement.constraints
    return [text for text in constraints if not matches(node, parse_constraint(text))]


def _availability(node: Node) -> str:
    if node.spec.availability is Availability.ACTIVE:
        return node.status.state.name.lower()
    return node.spec.availability.name.lower()


def _remedy(verdict: Verdict, revision: Revision, node: Node, name: str) -> str:
    service = revision.service_name
    if verdict.filter == NAMES[READY[0]]:
        if is_lost(node):
            return f"Bring node {name} back, or replace it."
        if is_silent(node):
            return SILENT_REMEDY
        return f"Let node {name} take tasks: `pyswarm node update --availability active {name}`."
    if verdict.filter == NAMES[RESOURCES[0]]:
        kinds = verdict.refusal.removeprefix(_TOO_LITTLE).removesuffix(_KEPT).split(", ")
        flags = " ".join(_RESERVE_NOTHING.get(kind, f"--generic-resource-rm {quote(kind)}") for kind in kinds)
        return (
            f"Free up resources on {name} ({verdict.refusal}), add a node, or reserve less: "
            f"`pyswarm service update {flags} {service}`."
        )
    if verdict.filter == NAMES[CONSTRAINTS[0]]:
        return _constraint_remedy(_unmet_constraints(node, revision), name, service)
    if verdict.filter == NAMES[PLATFORM[0]]:
        return _platform_remedy(revision, node)
    if verdict.filter == FEATURES and CLUSTER_VOLUMES in verdict.refusal:
        return f"Node {name} cannot have cluster volumes. {INSTALL_REMEDY}"
    if verdict.filter == FEATURES and (unmet := unmet_requirements(node, required_features(revision))):
        return " ".join(f"Node {name} cannot run it: {item.message}. {item.remedy}" for item in unmet)
    if verdict.filter == FEATURES:
        return _features_remedy(verdict.refusal, name)
    if verdict.filter == NAMES[NETWORKS[0]]:
        return _network_remedy(verdict.refusal, name)
    if verdict.filter == NAMES[PRIVILEGES[0]]:
        return remedy_for(task_privileges(revision.task_template), node.description, name)
    if verdict.filter == NAMES[CONDITIONS[0]]:
        return next(condition_remedy(node, item) for item in node.status.conditions if item.type == verdict.refusal)
    if verdict.filter == NAMES[AGENT_VERSION[0]]:
        return f"Upgrade node {name} and restart its pyswarmd: its agent {verdict.refusal}."
    if verdict.filter == SINGLE_NODE:
        return single_node_remedy(verdict.refusal, name)
    if verdict.filter == EXCLUSIVE_MOUNT:
        return exclusive_mount_remedy(verdict.refusal, revision)
    if verdict.filter == NAMES[HOST_PORT[0]]:
        return f"Publish another port, or free it on {name}: {verdict.refusal}."
    if verdict.filter == NAMES[MAX_REPLICAS[0]]:
        return f"Add a node, or lift the limit: `pyswarm service update --replicas-max-per-node 0 {service}`."
    if flags := " ".join(f"--affinity-rm {quote(rule)}" for rule in revision.task_template.placement.affinities):
        return f"Add a node, or drop its affinity rules: `pyswarm service update {flags} {service}`."
    return (
        "Add a node, or drop the rule that keeps it away: `pyswarm service update --affinity-rm RULE SERVICE`. "
        "Running tasks keep a dropped rule, so then scale that service to 0 and back."
    )


def condition_remedy(node: Node, condition: NodeCondition) -> str:
    return f"On node {node_name(node)}, {condition.message.rstrip('.')}. {condition.remedy}".rstrip()


def _platform_remedy(revision: Revision, node: Node) -> str:
    name, platform = node_name(node), node.description.platform
    if platforms := revision.task_template.placement.platforms:
        return (
            f"Add a node that the image runs on ({', '.join(map(platform_text, platforms))}); "
            f"{name} is {platform.os}/{platform.architecture}."
        )
    return (
        f"Add a Linux node, or if the image is for Windows like {name}, say so: "
        f"`pyswarm service update --constraint-add node.platform.os=={WINDOWS} {revision.service_name}`."
    )


def _features_remedy(refusal: str, node: str) -> str:
    if refusal == f"lacks {PRIVATE_PORTS}":
        return (
            f"Node {node} cannot keep a database's port private. Use a native node, or open the port to everyone who "
            f"reaches the node: write 0.0.0.0: in front of it, or list its target in the label {Access.PUBLIC.label}."
        )
    other = "push the image to a registry" if refusal == f"lacks {CLUSTER_IMAGES}" else "remove those settings"
    return f"Node {node} {refusal}: add a node with such support, or {other}."


def _network_remedy(refusal: str, node: str) -> str:
    if refusal == ENGINE_NO_OVERLAY:
        return (
            f"To run on {node}, which uses Docker Engine, take the service off its networks and publish its ports. "
            "In a stack file, write `network_mode: bridge`; for `docker stack deploy`, which ignores that key, "
            "`networks: [bridge]`, with `bridge: {external: true}` under the top-level networks."
        )
    if refusal == NOT_REPORTED:
        return f"Start pyswarmd on node {node}, and check that it reaches the managers."
    if refusal == NO_ENCRYPTION:
        return f"Give node {node} a kernel with WireGuard (Linux 5.6 or later), and restart its pyswarmd."
    return f"Install what node {node} lacks, and restart its pyswarmd: {refusal}."


def _constraint_remedy(texts: Sequence[str], node: str, service: str) -> str:
    """One command covers all unmet constraints, because an update that leaves one would wait for its task."""
    constraints = [parse_constraint(text) for text in texts]
    removals = " ".join(f"--constraint-rm '{text}'" for text in texts)
    drop = f"`pyswarm service update {removals} {service}`"
    if all(constraint.key.startswith("node.labels.") and constraint.is_equal for constraint in constraints):
        labels = " ".join(f"--label-add {quote(f'{item.label}={item.value}')}" for item in constraints)
        return f"Label a node: `pyswarm node update {labels} {node}`, or {drop}."
    return f"Add a node with {' and '.join(texts)}, or drop the constraint{'s' * (len(texts) > 1)}: {drop}."
