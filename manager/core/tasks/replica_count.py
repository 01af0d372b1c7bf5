"""The number of replicas that a service should have: its spec's, or the stored `Scale` if it is autoscaled (pure).

Every write of a spec includes `scale_changes`, so a `Scale` exists exactly while its service is autoscaled.
autoscale.py decides when the count changes.
"""

from msgspec.structs import replace

from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Scale, Service
from pyswarm.proto.model.spec import ReplicatedMode, ServiceMode, ServiceSpec


def desired_replicas(snapshot: Snapshot, service: Service) -> int:
    """Return how many replicas a replicated service should have now; 0 for any other mode."""
    replicated, autoscale = service.spec.mode.replicated, service.spec.autoscale
    if replicated is None:
        return 0
    if autoscale is None:
        return replicated.replicas
    scale = snapshot.find(Scale, service.id)
    # The autoscaler may have written a count while an update with narrower bounds was being committed.
    return autoscale.clamp(replicated.replicas if scale is None else scale.replicas)


def scale_changes(snapshot: Snapshot, service: Service) -> tuple[Change, ...]:
    """Return what must be written together with `service`, which is new or has a new spec.

    An existing service keeps its current count as far as its bounds allow, also when autoscaling is first turned on.
    """
    autoscale, scale = service.spec.autoscale, snapshot.find(Scale, service.id)
    if autoscale is None:
        return () if scale is None else (Delete("scale", service.id),)
    stored = snapshot.service(service.id)
    if stored is None:
        return (Create(Scale(service.id, replicas=desired_replicas(snapshot, service))),)
    current = desired_replicas(snapshot, stored)
    replicas = autoscale.clamp(current)
    if replicas == current:
        if scale is None:
            return (Create(Scale(service.id, replicas=replicas)),)
        return () if scale.replicas == replicas else (Update(replace(scale, replicas=replicas, reason="")),)
    reason = f"the {'minimum' if replicas > current else 'maximum'} is now {replicas}"
    bounded = replace(scale or Scale(service.id), replicas=replicas, previous_replicas=current, reason=reason)
    return (Create(bounded) if scale is None else Update(bounded),)


def with_current_count(snapshot: Snapshot, service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec for a rollback. If the rollback turns autoscaling off, the current replica count is kept."""
    if service.spec.autoscale is None or spec.autoscale is not None or spec.mode.replicated is None:
        return spec
    return replace(spec, mode=ServiceMode(replicated=ReplicatedMode(desired_replicas(snapshot, service))))


def change_text(scale: Scale) -> str:
    """Describe the last change of the count: "4 → 6: CPU 2.05 cores, target 0.35 each"; "" if there was none."""
    return f"{scale.previous_replicas} → {scale.replicas}: {scale.reason}" if scale.reason else ""
