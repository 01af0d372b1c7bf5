"""Store and select the registry logins of services and of the cluster (pure).

A service's logins are part of its record but not of its spec: they are written and removed atomically with it, and
replacing one creates no revision, so nothing restarts. dispatcher/assignments.py sends them to nodes.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.image_reference import ImageReference, parse_reference
from pyswarm.manager.core.tasks.revisions import revisions_in_use
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidReference, NotFound, ResourceExhausted
from pyswarm.proto.model.logins import Login, StoredLogin
from pyswarm.proto.model.objects import Cluster, Service
from pyswarm.proto.model.releases import Release
from pyswarm.proto.model.spec import images_of

CLUSTER_LOGINS_MAX: Final = 50
"""The cluster object must fit one Raft entry with this many logins of the largest size."""


def logins_for(snapshot: Snapshot, image: str, services: Iterable[Service]) -> tuple[Login, ...]:
    """Return the logins to try for an image of these services, in order: theirs, then the cluster's."""
    owners = [each.logins for service in services for each in (service, *_origin_of(snapshot, service, image))]
    if (cluster := snapshot.cluster) is not None:
        owners.append(cluster.logins)
    return tuple(dict.fromkeys([stored.login for logins in owners for stored in _select(logins, image)]))


def _origin_of(snapshot: Snapshot, job: Service, image: str) -> tuple[Service, ...]:
    """Return the service from which a one-off job was made, if that is in its stack and runs the image too."""
    one_off = job.spec.task_template.one_off
    origin = None if one_off is None else snapshot.service_by_name(one_off.service)
    if origin is None or origin.stack != job.stack or image not in images_of(origin.spec.task_template):
        return ()
    return (origin,)


def _select(logins: tuple[StoredLogin, ...], image: str) -> list[StoredLogin]:
    """Return the newest login that was given for the image's repository, and the newest one for its registry.

    A rollback may return to another repository, and some registries issue a token for each one.
    """
    if not logins or (reference := _reference_or_none(image)) is None:
        return []
    candidates = [stored for stored in logins if stored.registry == reference.registry]
    exact = [stored for stored in candidates if stored.repository == reference.repository]
    return exact[:1] + candidates[:1]


@lru_cache(maxsize=1024)
def _reference_or_none(image: str) -> ImageReference | None:
    try:
        return parse_reference(image)
    except InvalidReference:
        return None  # the node reports the invalid reference when it pulls


def with_service_logins(
    snapshot: Snapshot, plan: Plan, names: Collection[str], logins: Mapping[str, Login], *, now: float
) -> Plan:
    """Return the plan with `logins`, by registry, stored in the services that a request names.

    Services that the plan writes also lose the logins that they no longer need.
    """
    changes: list[Change] = []
    written: set[str] = set()
    for change in plan.changes:
        if isinstance(change, Create | Update) and isinstance(service := change.object, Service):
            written.add(service.id)
            changes.append(type(change)(_with_logins(snapshot, service, logins, now)))
        else:
            changes.append(change)
    for unchanged in filter(None, map(snapshot.service_by_name, names if logins else ())):
        if unchanged.id not in written and (updated := _with_logins(snapshot, unchanged, logins, now)) != unchanged:
            changes.append(Update(updated))
    return replace(plan, changes=tuple(changes))


def _with_logins(snapshot: Snapshot, service: Service, supplied: Mapping[str, Login], now: float) -> Service:
    if not supplied and not service.logins:
        return service
    logins, references = service.logins, filter(None, map(_reference_or_none, images_of(service.spec.task_template)))
    repositories = dict.fromkeys((ref.registry, ref.repository) for ref in references if ref.registry in supplied)
    new = [StoredLogin(registry, repository, supplied[registry], now) for registry, repository in repositories]
    if [replace(stored, stored_at=now) for stored in logins[: len(new)]] != new:
        logins = (*new, *logins)
    needed = {stored for ref in _images_of(snapshot, service) for stored in _select(logins, ref)}
    return replace(service, logins=tuple([stored for stored in dict.fromkeys(logins) if stored in needed]))


def _images_of(snapshot: Snapshot, service: Service) -> set[str]:
    """Return the images that a service may still pull: now, for tasks of an earlier revision, or after a rollback."""
    specs = [service.spec] if service.previous_spec is None else [service.spec, service.previous_spec]
    if (stack := snapshot.stack(service.stack)) is not None:
        released = (spec for release in snapshot.found_by(Release, "stack", stack.id) for spec in release.services)
        specs += [spec for spec in (*released, *stack.former_specs) if spec.name == service.spec.name]
    templates = [spec.task_template for spec in specs]
    templates += [revision.task_template for revision in revisions_in_use(snapshot, service)]
    return {image for template in templates for image in images_of(template)}


def set_cluster_login(cluster: Cluster, registry: str, login: Login, *, now: float) -> Plan:
    """Raises ResourceExhausted if the cluster has too many logins."""
    others = _without_registry(cluster.logins, registry)
    if len(others) >= CLUSTER_LOGINS_MAX:
        raise ResourceExhausted(
            f"cannot store a login for {registry}: the cluster already has {CLUSTER_LOGINS_MAX}",
            remedy="Remove one with `pyswarm logout --cluster REGISTRY`.",
        )
    logins = (StoredLogin(registry, login=login, stored_at=now), *others)
    return Plan((Update(replace(cluster, logins=logins)),), why=f"the cluster logged in to {registry}")


def remove_cluster_login(cluster: Cluster, registry: str) -> Plan:
    """Raises NotFound."""
    others = _without_registry(cluster.logins, registry)
    if others == cluster.logins:
        raise NotFound(
            f"the cluster is not logged in to {registry}", remedy="`pyswarm login --cluster --list` lists its logins."
        )
    return Plan((Update(replace(cluster, logins=others)),), why=f"the cluster logged out from {registry}")


def _without_registry(logins: tuple[StoredLogin, ...], registry: str) -> tuple[StoredLogin, ...]:
    return tuple([stored for stored in logins if stored.registry != registry])
