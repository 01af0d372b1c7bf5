"""The dry run of a rolling reboot: what is down during a node's turn (pure).

The real planner, orchestrator and scheduler drain the node on a private snapshot. Every node is drained from today's
placement, so tasks that an earlier turn moves onto it are not predicted.
"""

from collections.abc import Callable, Iterator

from msgspec.structs import replace

from pyswarm.common.rules.network.floating_address import floating_reports
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.specs.storage.cluster_volumes import has_cluster_mount
from pyswarm.manager.api.explain.preview import ServicePreview, forecast
from pyswarm.manager.core.orchestrator.moves.drain import starts_first
from pyswarm.manager.core.volumes.locations import keeps_data
from pyswarm.manager.features.reboots.checks import ClusterHealth
from pyswarm.manager.features.reboots.requests import start
from pyswarm.manager.features.volumes.cluster.explanation import simulated_operations
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Attachment, Node, Service
from pyswarm.proto.model.reboots import RebootOperation, RebootPhase, RebootStep
from pyswarm.proto.model.states import Availability, RestartCondition


def outages(
    snapshot: Snapshot,
    operation: RebootOperation,
    node: Node,
    health: ClusterHealth,
    *,
    now: float,
    check: Callable[[], None] = lambda: None,
) -> list[str]:
    step = RebootStep(node.id, phase=RebootPhase.DRAINING, since=now, availability_since=now)
    drained = replace(node, spec=replace(node.spec, availability=Availability.DRAIN), availability_since=now)
    changes = [*start(snapshot, replace(operation, step=step)).changes, Update(drained)]
    service_ids = {task.service_id for task in snapshot.tasks_of_node(node.id) if task.is_live}
    services = {service.id: service for service in filter(None, map(snapshot.service, service_ids))}
    lines = [f"job {s.spec.name} runs here, and is waited for" for s in services.values() if s.spec.mode.is_job]
    lasting_ids = [id for id, service in services.items() if not service.spec.mode.is_job]
    after = snapshot.with_changes(changes, version=snapshot.version + 1)
    for preview in forecast(after, (), lasting_ids, now=now, steps=[simulated_operations], check=check):
        service = services[preview.service_id]
        lines += (f"service {service.spec.name} {effect}" for effect in _effects(snapshot, service, preview))
    attachments = snapshot.found_by(Attachment, "node", node.id)
    lines += (f"standalone container {name} stops" for name in {attachment.name for attachment in attachments})
    if snapshot.cluster is not None and (address := snapshot.cluster.floating_address):
        candidates = [s for _, s in floating_reports(address, snapshot.nodes()) if s.lan_address and not s.problem]
        if candidates == [node.floating]:
            lines.append(f"the floating address {address} is down, because no other node can hold it")
    if health.voter_ids == {node.id}:
        lines.append("the API is down, because this is the only manager; tasks on other nodes keep running")
    return sorted(lines)


def _effects(snapshot: Snapshot, service: Service, preview: ServicePreview) -> Iterator[str]:
    template = service.spec.task_template
    placed = sum(not task.why_not for task in preview.starts)
    if preview.stopped > len(preview.starts) and template.restart_policy.condition is RestartCondition.NONE:
        yield "loses its task for good, because its restart condition is none"
    elif service.spec.mode.is_per_node:
        if not preview.kept:
            yield "is down, because it runs on no other node"
    elif placed < max(preview.stopped, len(preview.starts)):
        serving = preview.kept + placed
        state = f"runs only {serving} of its tasks" if serving else "is down"
        yield f"{state} until the node is back: {_cause(service, preview)}"
    elif keeps_data(template):
        yield "starts elsewhere with empty volumes, as `failover: always` allows"
    elif has_cluster_mount(template):
        yield "is interrupted while its cluster volumes switch to their standby"
    elif not preview.kept and not starts_first(snapshot, service):
        yield "is interrupted, because its task stops before its replacement starts"
    if placed and service.keeps.files:
        yield "moves, and its node sets its files outside volumes aside"


def _cause(service: Service, preview: ServicePreview) -> str:
    template = service.spec.task_template
    if keeps_data(template):
        return "its `local` volumes are here"
    if host_data_paths(template):
        return "its host paths are here"
    if has_cluster_mount(template):
        return "its cluster volumes have no standby that can take over"
    return next((task.why_not for task in preview.starts if task.why_not), "no other node can run it")
