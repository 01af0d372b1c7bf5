"""Keep API callers from editing, imitating or mounting the objects that the leader maintains for routes (pure)."""

from collections.abc import Iterable
from typing import Final

from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.references.proxy_network import proxy_settings
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL, check_unmanaged, is_managed
from pyswarm.manager.store.changes import Change, Delete, Expect
from pyswarm.manager.store.kinds import KIND_OF, YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import Config, Secret, Service
from pyswarm.proto.model.routes import CERTIFICATE_LABEL, HostCertificate
from pyswarm.proto.model.spec import ServiceSpec, payload_ids_of

_MANAGED_TYPES: Final = (Service, Secret, Config)


def check_callers_changes(snapshot: Snapshot, changes: Iterable[Change]) -> None:
    """Raise PermissionDenied if an API caller, even root, would edit, imitate or mount a managed object, or give a
    service the DNS provider's credentials.

    Removals are checked by their own planners, since a deploy may remove the proxy in order to take its ports.
    """
    has_managed_objects = bool(snapshot.count("proxy"))
    for change in changes:
        if isinstance(change, (Delete, Expect)) or not isinstance(new := change.object, _MANAGED_TYPES):
            continue
        old = snapshot.get(KIND_OF[type(new)].name, new.id) if has_managed_objects else None
        if isinstance(old, _MANAGED_TYPES) and is_managed(old.spec):
            if not (isinstance(old, Service) and isinstance(new, Service) and _only_restarts(old.spec, new.spec)):
                check_unmanaged(old)
        elif is_managed(new.spec):
            raise PermissionDenied(
                f"{KIND_OF[type(new)].name} {new.spec.name}: the labels {PROXY_LABEL} and {CERTIFICATE_LABEL} are "
                "reserved for the objects that pyswarm manages for routes",
                remedy="Remove the label.",
            )
        elif has_managed_objects and isinstance(new, Service):
            _check_mounts(snapshot, new.spec)
            _check_dns_secrets(snapshot, new.spec)


def dns_secret_names(snapshot: Snapshot) -> set[str]:
    """Return the secrets with DNS credentials: the current one, and those of TXT records that still await removal."""
    hosts = snapshot.found_by(HostCertificate, "challenge", YES)
    return {proxy_settings(snapshot).dns_secret, *(r.secret for host in hosts for r in host.challenge_records)} - {""}


def _only_restarts(old: ServiceSpec, new: ServiceSpec) -> bool:
    return with_counters_of(new, old) == old


def _check_dns_secrets(snapshot: Snapshot, spec: ServiceSpec) -> None:
    if not (names := dns_secret_names(snapshot)):
        return
    route_names = {name for r in spec.endpoint_spec.routes for name in (r.certificate, r.options.basic_auth) if name}
    used_ids = {*payload_ids_of(spec.task_template), *(s.id for n in route_names for s in snapshot.secrets_named(n))}
    for name in sorted(names):
        if any(secret.id in used_ids for secret in snapshot.secrets_named(name)):
            raise PermissionDenied(
                f"service {spec.name}: secret {name} holds the DNS provider's credentials, which only the managers use",
                remedy="Give the service a secret of its own.",
            )


def _check_mounts(snapshot: Snapshot, spec: ServiceSpec) -> None:
    for id in payload_ids_of(spec.task_template):
        payload = snapshot.secret(id) or snapshot.config(id)
        if payload is not None and is_managed(payload.spec):
            raise PermissionDenied(
                f"service {spec.name}: only the proxy may use {payload.spec.name}",
                remedy="Give the service a secret or config of its own.",
            )
