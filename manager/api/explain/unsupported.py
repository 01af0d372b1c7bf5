"""Warn if no node can run a global service or job that is about to be written (pure).

Such a service gets no task, so unlike a replicated one it has no pending task that would give the reason.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.manager.api.explain.verdicts import node_groups, remedies
from pyswarm.manager.core.tasks.node_support import NodeSupport
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service
from pyswarm.proto.model.spec import ServiceSpec


def unsupported_warnings(snapshot: Snapshot, specs: Sequence[ServiceSpec]) -> list[str]:
    """Return a warning, with the remedies of `why`, for each of these valid specs that no node supports."""
    warnings = []
    for spec in (_with_network_ids(spec) for spec in specs if spec.mode.is_per_node):
        ports = spec.endpoint_spec.ports
        if NodeSupport(snapshot, Service("", spec=spec, ports=ports)).rejects_all_nodes:
            revision = Revision("", task_template=spec.task_template, ports=ports, service_name=spec.name)
            advice = " ".join(remedies(snapshot, revision, node_groups(snapshot, revision)))
            warnings.append(f"service {spec.name} gets no task, because none of its nodes can run it. {advice}")
    return warnings


def _with_network_ids(spec: ServiceSpec) -> ServiceSpec:
    """Use names as network ids. That is right for built-in networks, and harmless for overlays, which may not exist."""
    template = spec.task_template
    networks = tuple(replace(net, network_id=net.network_id or net.network_name) for net in template.networks)
    return replace(spec, task_template=replace(template, networks=networks))
