"""What each stored object refers to among secrets, configs, volumes and networks, and how much it needs them (pure).

tests/manager/core/ownership/test_references.py walks the stored types, and fails for a reference that is not read here.
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from typing import Final, Literal, NamedTuple

from msgspec.structs import replace

from pyswarm.manager.core.orchestrator.updates.in_place import effective_template
from pyswarm.manager.core.ownership.volume_names import VolumeUse, volumes_used
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import STACK_LABEL, Attachment, Network, Revision, Service
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.routes import HostCertificate, Proxy
from pyswarm.proto.model.spec import (
    EndpointSpec,
    ServiceSpec,
    configs_of,
    containers_of,
    route_secret_names,
    secrets_of,
)
from pyswarm.proto.model.volumes import BackupTarget, VolumeOperation

Referent = Literal["secret", "config", "volume", "network"]


class Need(IntEnum):
    """How strongly an object is needed. A removal check chooses the weakest need that blocks the removal."""

    ROLLBACK = 1
    """Rolling a service or a stack back would use the object again."""
    TASK = 2
    """Tasks that have not ended use it, or new tasks of a service's last working version would."""
    NOW = 3


class Dependent(NamedTuple):
    """A stored object (`holder`) that uses another. `spec` is set if the reference is in a service spec."""

    holder: Object
    need: Need
    spec: ServiceSpec | None = None


class Reference(NamedTuple):
    """Without an `id`, the name of a secret or config means its newest version. `use` is set for a volume."""

    dependent: Dependent
    id: str = ""
    name: str = ""
    use: VolumeUse | None = None


HOLDERS: Final[dict[Referent, tuple[type[Object], ...]]] = {
    "secret": (Service, BackupTarget, Proxy, HostCertificate, Stack, Release, Revision),
    "config": (Service, Stack, Release, Revision),
    "volume": (Service, VolumeOperation, Stack, Release, Revision),
    "network": (Network, Service, Attachment, Stack, Release, Revision),
}
"""The stored types that can refer to each kind. Revisions come last, since their need depends on their tasks."""


def references_in(snapshot: Snapshot, holder: Object, kind: Referent) -> Iterator[Reference]:
    """Yield an object's references to objects of one kind."""
    for dependent in _specs_in(snapshot, holder):
        yield from _spec_references(dependent, kind)
    current, rollback = Dependent(holder, Need.NOW), Dependent(holder, Need.ROLLBACK)
    match holder, kind:
        case Stack() as stack, "secret" | "config":
            replaced = [each.replaced_payloads for each in stack.history]
            replaced += (each.replaced_payloads for each in stack.deployments)
            yield from (Reference(rollback, id) for ids in replaced for id in ids)
        case Stack() as stack, "network":
            yield from _network_references(rollback, stack.baseline.removed_networks if stack.baseline else ())
            yield from _network_references(rollback, (spec for each in stack.deployments for spec in each.networks))
        case Release() as release, "network":
            yield from _network_references(rollback, release.networks)
        case BackupTarget() as target, "secret" if target.credentials_secret:
            yield Reference(current, name=target.credentials_secret)
        case Proxy() as proxy, "secret" if proxy.spec.dns_secret:
            yield Reference(current, name=proxy.spec.dns_secret)
        case HostCertificate() as certificate, "secret":
            yield from (Reference(current, name=record.secret) for record in certificate.challenge_records)
            if certificate.secret_id:
                yield Reference(current, certificate.secret_id)
        case Network() as network, "network" if network.spec.config_from:
            yield Reference(current, name=network.spec.config_from)
        case Attachment() as attachment, "network":
            yield Reference(current, attachment.network_id)
        case VolumeOperation() as operation, "volume" if not operation.is_finished:
            for volume in operation.volumes:
                yield Reference(current, name=volume.name, use=VolumeUse(volume.name, "", read_only=False))


def spec_of_revision(snapshot: Snapshot, revision: Revision) -> ServiceSpec:
    """Return the service as the tasks of this revision run it.

    A removed service's labels are gone. Its stack is then the one in its containers' labels, which a stack file sets.
    """
    service = snapshot.service(revision.service_id)
    template, endpoint = effective_template(service, revision), EndpointSpec(ports=revision.ports)
    if service is not None:
        return replace(service.spec, task_template=template, endpoint_spec=endpoint)
    stack = containers_of(template)[0].labels.get(STACK_LABEL)
    labels = {} if stack is None else {STACK_LABEL: stack}
    return ServiceSpec(revision.service_name, labels, template, endpoint_spec=endpoint)


def _specs_in(snapshot: Snapshot, holder: Object) -> Iterator[Dependent]:
    match holder:
        case Service():
            yield Dependent(holder, Need.NOW, holder.spec)
            if holder.previous_spec is not None:
                yield Dependent(holder, Need.ROLLBACK, holder.previous_spec)
        case Stack():
            yield from (Dependent(holder, Need.ROLLBACK, spec) for spec in holder.former_specs)
        case Release():
            yield from (Dependent(holder, Need.ROLLBACK, spec) for spec in holder.services)
        case Revision():
            yield Dependent(holder, Need.TASK, spec_of_revision(snapshot, holder))


def _spec_references(dependent: Dependent, kind: Referent) -> Iterator[Reference]:
    spec = dependent.spec
    assert spec is not None
    template = spec.task_template
    match kind:
        case "secret":
            yield from (Reference(dependent, ref.secret_id, ref.secret_name) for ref in secrets_of(template))
            yield from (Reference(dependent, name=name) for name in route_secret_names(spec))
        case "config":
            yield from (Reference(dependent, ref.config_id, ref.config_name) for ref in configs_of(template))
        case "volume":
            yield from (Reference(dependent, name=use.name, use=use) for use in volumes_used(spec))
        case "network":
            yield from (Reference(dependent, ref.network_id, ref.network_name) for ref in template.networks)


def _network_references(dependent: Dependent, specs: Iterable[NetworkSpec]) -> Iterator[Reference]:
    return (Reference(dependent, name=name) for spec in specs for name in (spec.name, spec.config_from) if name)
