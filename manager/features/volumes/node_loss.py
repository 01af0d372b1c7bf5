"""Add the volumes to a predicted loss of nodes: which copies remain, and whether a standby could take over (pure)."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from math import isinf
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.api.explain.loss_files import with_lost_files, with_stalled_tasks
from pyswarm.manager.api.explain.loss_scenario import LossScenario
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.core.tasks.names import name_of_node
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.volumes.cluster_state import cluster_of
from pyswarm.manager.core.volumes.cluster_users import ClusterUsers, is_created
from pyswarm.manager.core.volumes.copies import is_only_for_cleanup
from pyswarm.manager.core.volumes.data_sources import DataSource, SourceKind, data_sources
from pyswarm.manager.core.volumes.records import record_for
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.cluster.standbys import failover_node
from pyswarm.manager.features.volumes.sets import local_volume_users, services_using
from pyswarm.manager.features.volumes.simulation import simulated_manual_failover, simulated_volume_loop
from pyswarm.manager.features.volumes.transitions import unfinished_operations
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import DataImpact, NodeLoss, Outcome, ServiceImpact
from pyswarm.proto.model.states import Role, TaskState
from pyswarm.proto.model.volumes import ManagedVolume

_STANDBY_REMEDY: Final = (
    "Keep the standby's node active and with room for the task, and all of the task's data in cluster volumes."
)
_NO_STANDBY_REMEDY: Final = "Keep its data in volumes with the driver `cluster` and the option `standby`."


def explain_data_loss(scenario: LossScenario, loss: NodeLoss, pools: PoolReports) -> NodeLoss:
    loss = with_lost_files(scenario, loss)

    data = []
    standbys: defaultdict[str, list[ManagedVolume]] = defaultdict(list)
    for volume, names in _affected_volumes(scenario):
        item = replace(_volume_impact(scenario, volume, pools), services=tuple(sorted(names)))
        if not names and volume.cluster is None:  # a record outlives `volume rm`
            item = replace(item, detail=f"{item.detail}; no service uses it, and it may have been removed")
        data.append(item)
        for service in filter(None, map(scenario.view.service_by_name, names)):
            if volume.cluster is not None and volume.cluster.standby_since:
                standbys[service.id].append(_after(scenario, volume))
    loss = replace(loss, data=(*data, *loss.data))

    if not loss.quorum.holds:
        loss = _with_frozen_primaries(scenario, loss)
    else:
        loss = _with_data_remedies(scenario, loss, standbys)
        loss = _with_failover_advice(scenario, loss, standbys, pools)

    services = (replace(each, wants_redundancy=True) if each.service_id in standbys else each for each in loss.services)
    return replace(loss, services=(*services, *_interrupted_services(scenario, loss)))


def failed_takeovers(
    snapshot: Snapshot,
    node_ids: Collection[str],
    pools: PoolReports,
    *,
    now: float,
    check: Callable[[], None] = lambda: None,
) -> dict[str, ServiceImpact]:
    """Return, by id, the services that may lack tasks without these nodes even after every `volume failover`."""
    steps = [partial(step, pools=pools) for step in (simulated_volume_loop, simulated_manual_failover)]
    voters = {node.id: True for node in snapshot.nodes() if node.role is Role.MANAGER}
    loss = predict_loss(
        snapshot, node_ids, now=now, voters=voters, steps=steps, explainers=[with_lost_files], check=check
    )
    return {
        impact.service_id: replace(impact, remedies=impact.remedies or loss.quorum.remedies or (_STANDBY_REMEDY,))
        for impact in loss.services
        if impact.outcome == Outcome.UNCERTAIN or impact.surviving + impact.restarted < impact.running
    }


def _affected_volumes(scenario: LossScenario) -> Iterator[tuple[ManagedVolume, Collection[str]]]:
    """Yield the volumes whose data or standby is on a lost node, with the names of their services."""
    view = scenario.view
    users = ClusterUsers(view)
    for volume in sorted(filter(is_created, view.all(ManagedVolume)), key=lambda volume: volume.name):
        cluster = cluster_of(volume)
        if not cluster.is_removing and scenario.node_ids & {volume.node_id, cluster.standby_node_id}:
            yield volume, [service.spec.name for service in users.services([volume.name])]
    for node_id in sorted(scenario.node_ids):
        names = local_volume_users(view, node_id)
        for record in view.found_by(ManagedVolume, "node", node_id):
            if record.node_id == node_id and not is_created(record) and not is_only_for_cleanup(view, record):
                names.setdefault(record.name, set())
        yield from ((record_for(view, name, node_id), names[name]) for name in sorted(names))


def _volume_impact(scenario: LossScenario, volume: ManagedVolume, pools: PoolReports) -> DataImpact:
    impact = DataImpact("volume", volume.name, volume.node_name)
    later = _after(scenario, volume)
    if not is_lost(scenario.after.node(later.node_id)):
        if later.node_id != volume.node_id:
            return replace(impact, detail=f"node {later.node_name} takes over, and no write is lost")
        standby = name_of_node(scenario.before, cluster_of(volume).standby_node_id)
        return replace(impact, node=standby, detail=f"it loses its standby, and stays on node {volume.node_name}")

    if (source := next(_remaining_sources(scenario, later, pools), None)) is None:
        has_target = scenario.before.count("target")
        command = f"update {volume.name} --backup TARGET" if has_target else "target create"
        set_target = "" if volume.policy.target else f"`pyswarm volume {command}`, then "
        remedy = f"Back it up: {set_target}`pyswarm volume backup {volume.name}`."
        return replace(impact, is_lost=True, detail="no complete standby or backup remains", remedies=(remedy,))

    remedies = (f"After the loss, {source.advice}.",)
    if not source.data_at:
        return replace(impact, is_lost=True, detail=f"no complete {source.kind.value} is known", remedies=remedies)
    is_current = isinf(source.data_at)
    return replace(
        impact,
        copied_at=0.0 if is_current else source.data_at,
        detail=f"its {source.kind.value} {'has every write' if is_current else 'lacks the latest writes'}",
        remedies=remedies,
    )


def _remaining_sources(scenario: LossScenario, volume: ManagedVolume, pools: PoolReports) -> Iterator[DataSource]:
    """Leave out a standby that has reported no complete copy."""
    after, now = scenario.after, scenario.now
    node_id = failover_node(after, [volume], pools, now=now) if volume.cluster else ""
    age_seconds = pools.replica_age_seconds(volume, node_id, now=now)
    for source in data_sources(after, volume, standby_at=None if age_seconds is None else now - age_seconds):
        if source.is_reachable and (source.kind is not SourceKind.STANDBY or node_id or _awaits_report(volume, pools)):
            yield source


def _interrupted_services(scenario: LossScenario, loss: NodeLoss) -> Iterator[ServiceImpact]:
    """An operation has stopped these services' tasks, so they depend on its nodes without running there."""
    view, listed_ids = scenario.view, {impact.service_id for impact in loss.services}
    for op in unfinished_operations(scenario.before):
        names, node_ids = [part.name for part in op.volumes], (op.source_node_id, op.destination_node_id)
        if not op.holds_tasks or scenario.node_ids.isdisjoint(node_ids):
            continue
        for service in (each for id in node_ids for each in services_using(view, names, id)):
            states = {task.state for task in view.tasks_of_service(service.id) if task.is_live}
            if service.id not in listed_ids and TaskState.RUNNING not in states:
                listed_ids.add(service.id)
                impact = ServiceImpact(service.id, service.spec.name, Outcome.UNCERTAIN, stack=service.stack)
                cause = f"it is stopped for the {op.kind.name.lower()} of its volume, which would be interrupted"
                yield replace(impact, cause=cause, remedies=("Wait until that has finished.",))


def _with_data_remedies(scenario: LossScenario, loss: NodeLoss, ids_with_standby: Collection[str]) -> NodeLoss:
    """The prediction itself has no remedy for a task that waits for its data."""
    remedies = {name: _NO_STANDBY_REMEDY for item in loss.data if item.kind != "image" for name in item.services}
    remedies |= {impact.name: _STANDBY_REMEDY for impact in loss.services if impact.service_id in ids_with_standby}
    for node_id in sorted(set(loss.node_ids) - scenario.node_ids):  # these stay up, as in a drain
        for volume, names in sorted(local_volume_users(scenario.view, node_id).items()):
            remedies |= dict.fromkeys(
                names, f"Move its data, and it follows: `pyswarm volume move {volume} --to NODE`."
            )

    services = []
    for impact in loss.services:
        if impact.cause and not impact.remedies and impact.name in remedies:
            impact = replace(impact, remedies=(remedies[impact.name],))
        services.append(impact)
    return replace(loss, services=tuple(services))


def _with_failover_advice(
    scenario: LossScenario, loss: NodeLoss, standbys: Mapping[str, Sequence[ManagedVolume]], pools: PoolReports
) -> NodeLoss:
    """Say of each service that would wait for `volume failover` whether that would start it."""
    after, now = scenario.after, scenario.now
    failures = None  # a second prediction, which is made only if a service needs it
    impacts = []
    for impact in loss.services:
        volume = next((vol for vol in standbys.get(impact.service_id, ()) if is_lost(after.node(vol.node_id))), None)
        if volume is None:
            impacts.append(impact)
        elif failover_node(after, [volume], pools, now=now):
            if failures is None:
                failures = failed_takeovers(scenario.before, scenario.node_ids, pools, now=now, check=scenario.check)
            impacts.append(_with_manual_failover(impact, volume, failures.get(impact.service_id)))
        else:
            impacts.append(_without_failover(after, impact, volume, pools))
    return replace(loss, services=tuple(impacts))


def _with_manual_failover(impact: ServiceImpact, volume: ManagedVolume, failure: ServiceImpact | None) -> ServiceImpact:
    """`failure` is the service's impact after the failover, if it would still lack tasks."""
    command = f"`pyswarm volume failover {volume.name}`"
    if failure is not None:
        return replace(impact, cause=f"even after {command}: {failure.cause}", remedies=failure.remedies)
    remedy = f"If the node cannot be brought back, switch it off. {command} then starts the task."
    return replace(impact, cause=f"volume {volume.name} needs a manual failover", remedies=(remedy,))


def _without_failover(
    after: Snapshot, impact: ServiceImpact, volume: ManagedVolume, pools: PoolReports
) -> ServiceImpact:
    """Say why no node is known to which the volume could fail over."""
    if _awaits_report(volume, pools) and not is_lost(after.node(_standby_id(volume))):
        cause = f"the standby of volume {volume.name} has not reported to this leader yet"
        outcome = Outcome.UNCERTAIN if impact.outcome == Outcome.STAYS_DOWN else impact.outcome
        return replace(impact, outcome=outcome, cause=cause, remedies=("Ask again in a few seconds.",))
    cause = f"volume {volume.name} has no remaining standby with a complete copy"
    return replace(impact, cause=cause, remedies=("See `pyswarm volume ls --cluster`.",))


def _with_frozen_primaries(scenario: LossScenario, loss: NodeLoss) -> NodeLoss:
    """A primary needs the managers' permission to write without its synchronous standby."""
    frozen = [
        volume.name
        for volume in scenario.view.all(ManagedVolume)
        if volume.cluster and (device := volume.cluster.device) and device.is_in_sync
        if device.standby_node_id in scenario.node_ids and volume.node_id not in scenario.node_ids
    ]
    for user in ClusterUsers(scenario.view).of(*frozen):
        cause = f"writes to volume {user.volumes[0]} block while both its standby and the managers' quorum are lost"
        remedy = "They continue when either is back."
        loss = with_stalled_tasks(scenario, loss, user.service, count=1, cause=cause, remedy=remedy)
    return loss


def _after(scenario: LossScenario, volume: ManagedVolume) -> ManagedVolume:
    return scenario.after.find(ManagedVolume, volume.id) or volume


def _awaits_report(volume: ManagedVolume, pools: PoolReports) -> bool:
    return _standby_id(volume) not in pools.by_node


def _standby_id(volume: ManagedVolume) -> str:
    return cluster_of(volume).standby_node_id
