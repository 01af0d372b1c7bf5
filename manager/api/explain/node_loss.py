"""Predict what the loss of nodes, or a change to their specs, does to the quorum and the services (pure).

preview.py runs the real deciders on a snapshot in which the nodes are down, and loss_impact.py reads the result.
Features add data and routes (loss_scenario.py).
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.network.floating_address import floating_reports
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.quorum import is_majority
from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.common.specs.storage.failover import always_fails_over, failover_advice
from pyswarm.manager.api.explain.loss_impact import (
    CONTENTION,
    ImpactAssessor,
    as_uncertain,
    has_ready_survivor,
    is_unassigned,
    must_leave,
)
from pyswarm.manager.api.explain.loss_scenario import ExplainLoss, LossScenario
from pyswarm.manager.api.explain.preview import SimulateStep, recovery
from pyswarm.manager.api.explain.volume_waits import second_writer_remedies
from pyswarm.manager.core.dispatcher.node_states import updated_node
from pyswarm.manager.core.scheduler.node_table import NodeTable
from pyswarm.manager.core.scheduler.service_selector import ServiceSelector
from pyswarm.manager.core.tasks.placement import is_drained, is_lost, is_stopping
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import NodeLoss, Outcome, QuorumImpact, ServiceImpact
from pyswarm.proto.model.objects import Node, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.spec import NodeSpec
from pyswarm.proto.model.states import Availability, NodeState, Role, TaskState

_SEVERITY: Final[Mapping[str, int]] = {outcome: position for position, outcome in enumerate(Outcome)}
_DOUBTFUL: Final = (Outcome.UNCERTAIN, Outcome.STAYS_DOWN)


def predict_loss(
    snapshot: Snapshot,
    node_ids: Collection[str],
    *,
    now: float,
    voters: Mapping[str, bool] = MappingProxyType({}),
    specs: Mapping[str, NodeSpec] = MappingProxyType({}),
    steps: Sequence[SimulateStep] = (),
    explainers: Sequence[ExplainLoss] = (),
    view: Snapshot | None = None,
    only_harm: bool = False,
    check: Callable[[], None] = lambda: None,
) -> NodeLoss:
    """Predict the effect of losing `node_ids` now, while the nodes in `specs` stay up and get those specs.

    `voters` says by node id whether each voter is reachable; without any, the quorum holds. Only the services in `view`
    are reported. With `only_harm`, a harmless loss may list no services. `check` is called often, and may raise.
    """
    lost_ids = frozenset(node_ids)
    nodes = sorted(filter(None, map(snapshot.node, lost_ids | specs.keys())), key=lambda n: (node_name(n), n.id))
    if specs:  # changes of role that are still pending take effect too
        pending_specs = {node.id: node.spec for node in snapshot.nodes() if node.spec.role is not node.role}
        specs = pending_specs | dict(specs)

    start = _with_changed_nodes(snapshot, lost_ids, specs, now)
    scenario = LossScenario(
        node_ids=lost_ids, before=snapshot, after=start, view=view or snapshot, now=now, check=check
    )
    loss = NodeLoss(
        tuple(node.id for node in nodes),
        tuple(node_name(node) for node in nodes),
        _quorum(voters, lost_ids, specs),
    )
    evicted = _evicted_services(scenario, nodes)

    # A new label must not wait for a simulation of all updates.
    drains_node = any(spec.availability is Availability.DRAIN for spec in specs.values())
    if not (evicted or lost_ids or drains_node):
        return _explained(scenario, loss, explainers)

    if only_harm and all(has_ready_survivor(start, service) for service in evicted):
        summary = _explained(scenario, loss, explainers)
        if not summary.is_harmful:
            return summary

    end, impacts = _affected_services(scenario, evicted, steps, has_quorum=loss.quorum.holds)
    return _explained(replace(scenario, after=end), replace(loss, services=impacts), explainers)


def _with_changed_nodes(
    snapshot: Snapshot, lost_ids: frozenset[str], specs: Mapping[str, NodeSpec], now: float
) -> Snapshot:
    """Return the state in which the lost nodes are down and the others have their new specs, but no task has moved."""
    changes = []
    for node in filter(None, map(snapshot.node, sorted(lost_ids | specs.keys()))):
        if node.id in lost_ids:
            changed = updated_node(node, NodeState.DOWN, now=now) or node
        else:
            changed = _with_spec(node, specs[node.id], now)
        changes.append(Update(changed))
    return snapshot.with_changes(changes, version=snapshot.version + 1)


def _with_spec(node: Node, spec: NodeSpec, now: float) -> Node:
    since = node.availability_since if spec.availability is node.spec.availability else now
    return replace(node, spec=spec, role=spec.role or node.role, availability_since=since)


def _evicted_services(scenario: LossScenario, nodes: Sequence[Node]) -> list[Service]:
    """Return the services that have a task which must leave one of `nodes`."""
    service_ids = set()
    for node in nodes:
        for task in scenario.after.tasks_of_node(node.id):
            is_in_use = task.is_live or _is_being_replaced(scenario.before, task)
            if is_in_use and must_leave(scenario.after, task):
                service_ids.add(task.service_id)
    return list(filter(None, map(scenario.after.service, sorted(service_ids))))


def _affected_services(
    scenario: LossScenario, evicted: Sequence[Service], steps: Sequence[SimulateStep], *, has_quorum: bool
) -> tuple[Snapshot, tuple[ServiceImpact, ...]]:
    """Simulate the recovery. Return the final state, and the impacts on the services that the loss affects."""
    # Services that are in transition compete with the replacements, and may have been about to use the nodes.
    unsettled = _unsettled(scenario.before, excluded={service.id for service in evicted})
    end, impacts = _simulate(scenario, [*evicted, *unsettled], steps, has_quorum=has_quorum)
    affected = [impacts[service.id] for service in evicted]

    # Such a service may also be in trouble without the loss, which a second simulation shows.
    at_risk = [impacts[service.id] for service in unsettled if impacts[service.id].outcome in _DOUBTFUL]
    if at_risk:
        without_loss = replace(scenario, after=scenario.before)
        baseline_end, baseline = _simulate(without_loss, unsettled, steps, has_quorum=True)
        for impact in at_risk:
            if (caused := _due_to_loss(impact, baseline[impact.service_id], baseline_end)) is not None:
                affected.append(caused)
    return end, tuple(affected)


def _unsettled(snapshot: Snapshot, *, excluded: Collection[str]) -> list[Service]:
    """Return the services whose tasks may be about to start or move. Finished and future runs of jobs do not count."""
    vacated_node_ids = {node.id for node in snapshot.nodes() if is_drained(node) or is_lost(node)}
    # Local names are faster in this loop over all tasks.
    running = TaskState.RUNNING
    complete = TaskState.COMPLETE

    versions_with_tasks = set()
    with_unsettled_tasks = set()
    for task in snapshot.tasks_unordered():
        if not task.is_wanted or (task.desired_state is complete and not task.is_live):
            continue
        versions_with_tasks.add((task.service_id, task.spec_version))
        if task.state is not running or task.move is not None or task.node_id in vacated_node_ids:
            with_unsettled_tasks.add(task.service_id)

    services = []
    for service in snapshot.services():
        if service.id in excluded or service.is_stopped:
            continue
        lacks_tasks = (service.id, service.spec_version) not in versions_with_tasks and not service.spec.mode.is_job
        if service.id in with_unsettled_tasks or service.update_status.state.is_in_progress or lacks_tasks:
            services.append(service)
    return services


def _simulate(
    scenario: LossScenario, services: Sequence[Service], steps: Sequence[SimulateStep], *, has_quorum: bool
) -> tuple[Snapshot, dict[str, ServiceImpact]]:
    """Let the services settle, starting from `scenario.after`. Return the final state, and the impacts by service."""
    service_ids = {service.id for service in services}
    start = end = scenario.after
    table: NodeTable | None = None
    if has_quorum and service_ids:
        end, table = recovery(start, service_ids, now=scenario.now, steps=steps, check=scenario.check)

    assessor = ImpactAssessor(replace(scenario, after=end), start, service_ids, table)
    impacts = {}
    for service in services:
        scenario.check()
        impacts[service.id] = assessor.impact(service)
    return end, impacts


def _due_to_loss(impact: ServiceImpact, baseline: ServiceImpact, baseline_end: Snapshot) -> ServiceImpact | None:
    """Return what to report of a service in transition, or None if it fares no better without the loss."""
    # The simulation does not finish a volume operation between healthy nodes, but the real wait for one ends.
    waiting = filter(is_unassigned, baseline_end.tasks_of_service(impact.service_id))
    is_delayed = any(known_reason(task.status.reason).code == ReasonCode.VOLUME_OPERATION for task in waiting)
    is_down_anyway = baseline.outcome == Outcome.STAYS_DOWN and not is_delayed
    if not is_down_anyway and (impact.outcome, impact.cause) != (baseline.outcome, baseline.cause):
        return impact
    if impact.running and (is_down_anyway or impact.cause == CONTENTION):
        # The loss changes the order of scheduling, which may decide whether it gets its room back.
        return replace(impact, outcome=Outcome.UNCERTAIN)
    return None


def _quorum(voters: Mapping[str, bool], lost_ids: Collection[str], specs: Mapping[str, NodeSpec]) -> QuorumImpact:
    members = [id for id in voters if id not in specs or specs[id].role is not Role.WORKER]
    remaining = sum(voters[id] and id not in lost_ids for id in members)
    if not voters or is_majority(remaining, of=len(members)):
        return QuorumImpact(len(members), remaining)
    if not members:
        remedy = "The last manager cannot be demoted: run `pyswarm node promote NODE` first."
    elif all(voters.values()):
        needed = 2 * (len(members) - remaining) + 1
        remedy = f"The quorum survives this with {needed} managers or more: `pyswarm node promote NODE` adds one."
    else:
        remedy = "Bring back the managers that are unreachable now: `pyswarm node ls` shows them."
    return QuorumImpact(len(members), remaining, holds=False, remedies=(remedy,))


def _explained(scenario: LossScenario, loss: NodeLoss, explainers: Sequence[ExplainLoss]) -> NodeLoss:
    for explain in explainers:
        loss = explain(scenario, loss)
    loss = replace(loss, services=tuple(_with_uncertain_followers(scenario.before, loss.services)))
    visible = [
        _with_failover_remedy(scenario, impact)
        for impact in loss.services
        if scenario.view.service(impact.service_id) is not None
    ]
    return replace(
        loss,
        services=tuple(sorted(visible, key=lambda impact: (-_SEVERITY[impact.outcome], impact.name))),
        unaffected_services=scenario.view.count("service") - len(visible),
        warnings=(*loss.warnings, *_dependency_warnings(scenario, loss), *_floating_address_warnings(scenario)),
    )


def _with_failover_remedy(scenario: LossScenario, impact: ServiceImpact) -> ServiceImpact:
    """Name the key with which a service that waits for the safety of its data would fail over. It comes last."""
    service = scenario.after.service(impact.service_id)
    if service is None or not impact.cause or always_fails_over(service.spec):
        return impact

    waiting = list(filter(is_unassigned, scenario.after.tasks_of_service(service.id)))
    remedies = second_writer_remedies(scenario.after, waiting)
    waits_for_data = any(known_reason(task.status.reason).code == ReasonCode.DATA_NODE for task in waiting)
    if waits_for_data and not has_cluster_mount(service.spec.task_template):
        remedies = (f"If that data is not needed, let it fail over without: {failover_advice(service.spec.name)}.",)
    return replace(impact, remedies=(*impact.remedies, *remedies))


def _with_uncertain_followers(snapshot: Snapshot, impacts: Sequence[ServiceImpact]) -> Iterator[ServiceImpact]:
    """Promise no restart beside a service that got a node in the simulation, but may fail to start there."""
    doubtful = {impact.service_id for impact in impacts if impact.outcome in _DOUBTFUL}
    selector = ServiceSelector()
    for impact in impacts:
        service = snapshot.service(impact.service_id) if impact.outcome == Outcome.RESTARTS else None
        rules = map(parse_affinity, service.spec.task_template.placement.affinities if service else ())
        if any(rule.is_near and doubtful & selector.select(rule, snapshot) for rule in rules):
            yield as_uncertain(impact, "its affinity names a service that may stay down", "Fix that service first.")
        else:
            yield impact


def _dependency_warnings(scenario: LossScenario, loss: NodeLoss) -> Iterator[str]:
    down = {impact.name for impact in loss.services if impact.outcome == Outcome.STAYS_DOWN}
    if not down:
        return
    for service in scenario.view.services():
        needed = [dependency.service for dependency in service.spec.depends_on if dependency.service in down]
        if needed and service.spec.name not in down and not service.is_stopped:
            yield f"service {service.spec.name} depends on {mask_names(*needed)}, which would stay down"


def _floating_address_warnings(scenario: LossScenario) -> Iterator[str]:
    cluster = scenario.before.cluster
    if cluster is None or not cluster.floating_address:
        return
    address = cluster.floating_address

    def has_holder(snapshot: Snapshot) -> bool:
        reports = floating_reports(address, snapshot.nodes())
        return any(status.lan_address and not status.problem for _, status in reports)

    if has_holder(scenario.before) and not has_holder(scenario.after):
        yield f"the floating address {address} would be down, because no other node can hold it"


def _is_being_replaced(snapshot: Snapshot, task: Task) -> bool:
    return is_stopping(snapshot, task) and any(other.is_live for other in snapshot.tasks_of_service(task.service_id))
