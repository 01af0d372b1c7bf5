"""Plan the removal of a secret or config, and find those that pruning may remove (pure).

Only current users prevent a removal by name, as in SwarmKit (controlapi/secret.go, config.go), and a last working
version that new tasks get now. Pruning also keeps what a rollback would restore and what a task may still need.
"""

from collections.abc import Sequence

from pyswarm.manager.core.operations.secrets import kind_of_payload
from pyswarm.manager.core.orchestrator.updates.in_place import effective_template
from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.ownership.references import Need
from pyswarm.manager.core.references.payloads import Payload
from pyswarm.manager.core.tasks.managed_objects import check_unmanaged, is_managed
from pyswarm.manager.core.tasks.revisions import active_fallback_revision
from pyswarm.manager.hidden_names import mask_names
from pyswarm.manager.store.changes import Delete, Plan
from pyswarm.manager.store.kinds import KIND_OF, YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, Reason
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import VERSION_OF_LABEL, Service
from pyswarm.proto.model.routes import HostCertificate, Proxy
from pyswarm.proto.model.spec import TaskSpec, payload_ids_of
from pyswarm.proto.model.volumes import BackupTarget


def remove_payload(snapshot: Snapshot, payload: Payload) -> Plan:
    """Raises FailedPrecondition while anything uses it, such as a service, a route or a backup target."""
    check_unmanaged(payload)
    if holders := [dependent.holder for dependent in Dependents(snapshot).of(payload, Need.NOW)]:
        raise _in_use_error(payload, holders)
    _check_working_versions(snapshot, payload)

    delete = Delete(KIND_OF[type(payload)].name, payload.id, payload.version)
    return Plan((delete,), why=f"{delete.kind} {payload.spec.name} was removed")


def unused_versions(snapshot: Snapshot, candidates: Sequence[Payload]) -> list[Payload]:
    dependents = Dependents(snapshot)
    return [p for p in candidates if not is_managed(p.spec) and not any(dependents.of(p, Need.ROLLBACK))]


def _check_working_versions(snapshot: Snapshot, payload: Payload) -> None:
    for service in snapshot.found_by(Service, "fallback", YES):
        revision = active_fallback_revision(snapshot, service)
        if revision is not None and payload.id in payload_ids_of(effective_template(service, revision)):
            kind, name = kind_of_payload(payload.spec), mask_names(service.spec.name)
            raise FailedPrecondition(
                f"{kind} {payload.spec.name} is in use by the last working version of service {name}",
                remedy=f"Complete the service's update first. `pyswarm why {name}` shows its state.",
                reason=Reason.IN_USE_BY_SERVICES,
            )


def _in_use_error(payload: Payload, holders: Sequence[Object]) -> FailedPrecondition:
    kind, name = kind_of_payload(payload.spec), payload.spec.name
    services = {h.spec.name: h.spec.task_template for h in holders if isinstance(h, Service)}
    if users := sorted(user for user, template in services.items() if payload.id in payload_ids_of(template)):
        first = mask_names(users[0])
        remedy = f"Remove it from the service first: `pyswarm service update --{kind}-rm {name} {first}`."
        if payload.id in payload_ids_of(TaskSpec(companions=services[users[0]].companions)):
            remedy = f"A sidecar or init container of {first} uses it: remove it from the stack file, and deploy again."
        return FailedPrecondition(
            f"{kind} {name} is in use by the following services: {mask_names(*users)}",
            remedy=remedy,
            reason=Reason.IN_USE_BY_SERVICES,
        )
    if services:
        routes = next(
            h.spec.endpoint_spec.routes for h in holders if isinstance(h, Service) and h.spec.name == min(services)
        )
        names = {name, payload.spec.labels.get(VERSION_OF_LABEL)}
        key = "basic_auth" if any(route.options.basic_auth in names for route in routes) else "certificate"
        return FailedPrecondition(
            f"secret {name} is in use by service {mask_names(min(services))} as the {key} of a route",
            remedy=f"Replace it with `pyswarm secret rotate`, "
            f"or remove it from the routes of {mask_names(min(services))}.",
            reason=Reason.IN_USE_BY_SERVICES,
        )
    if isinstance(holder := holders[0], BackupTarget):
        return FailedPrecondition(
            f"secret {name} is in use by backup target {holder.id}",
            remedy=f"Replace its content with `pyswarm secret rotate {holder.credentials_secret} FILE`, or remove the "
            f"target first: `pyswarm volume target rm {holder.id}`.",
        )
    if isinstance(holder, Proxy):
        return FailedPrecondition(
            f"secret {name} is in use by the proxy as the credentials of its DNS provider",
            remedy=f"Replace its content with `pyswarm secret rotate {holder.spec.dns_secret} FILE`, or remove the "
            'provider first: `pyswarm proxy update --dns-provider ""`.',
        )
    if isinstance(holder, HostCertificate) and holder.challenge_records:
        return FailedPrecondition(
            f"secret {name} is still needed to remove the TXT record of a DNS challenge",
            remedy="Try again in a minute. If the removal fails, `pyswarm route ls` shows why.",
        )
    user = f"{KIND_OF[type(holder)].name} {mask_names(holder.id)}"
    return FailedPrecondition(f"{kind} {name} is in use by {user}", remedy=f"Change or remove {user} first.")
