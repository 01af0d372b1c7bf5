"""Plan the rotation of a secret or config to a new version, and the pruning of unused versions (pure).

The data is immutable, so a new version is a new object, named like `key.2`. Services that use the previous one get the
new one at the same path: by a rolling update, as for any change of their spec, or in their running tasks if the service
asks for that (in_place.py). Old versions stay as long as anything may need them (payload_removal.py).
"""

from collections.abc import Iterable, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.common.values.human import plural
from pyswarm.manager.core.hooks import Hooks, checked
from pyswarm.manager.core.operations.payload_removal import unused_versions
from pyswarm.manager.core.operations.secrets import kind_of_payload, with_preconditions
from pyswarm.manager.core.operations.services import changed_service
from pyswarm.manager.core.references.payloads import Payload, config_versions, secret_versions, version_number
from pyswarm.manager.core.tasks.managed_objects import check_unmanaged
from pyswarm.manager.store.changes import Change, Create, Delete, NewId, Plan
from pyswarm.manager.store.kinds import name_key
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import VERSION_LABEL, VERSION_OF_LABEL, Config, Secret, Service
from pyswarm.proto.model.spec import (
    ConfigReference,
    ContainerSpec,
    FileTarget,
    SecretReference,
    ServiceSpec,
    map_containers,
)


class Rotation(Struct, frozen=True):
    """The newest version, and the services that are updated to it; none if the content is unchanged."""

    payload: Payload
    service_ids: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()


def rotate_payload(
    snapshot: Snapshot, payload: Payload, data: bytes, *, new_id: NewId, hooks: Sequence[Hooks], force: bool = False
) -> tuple[Plan, Rotation]:
    """Create a new version with this content, move all users of older versions to it, and remove unused versions.

    The plan is empty if the newest version has this content, unless `force` is set.
    """
    versions = versions_of(snapshot, payload)
    newest = versions[-1]
    check_unmanaged(newest)
    if newest.spec.data == data and not force:
        return Plan(), Rotation(newest)
    new_version = next_version(newest, data, new_id())
    changes = list(checked(hooks, snapshot, (Create(new_version),)))
    pending = snapshot.with_changes(changes, version=snapshot.version + 1)
    old_ids = {p.id for p in versions}
    users = {service.id: service for id in old_ids for service in snapshot.found_by(Service, "payload", id)}
    for _, service in sorted(users.items()):
        step = changed_service(pending, service, _with_version(service.spec, old_ids, new_version), rollback=False)
        changes += step
        pending = pending.with_changes(step, version=snapshot.version + 1)
    unused = unused_versions(pending, versions)
    changes += _deletes(unused)
    why = f"{kind_of_payload(new_version.spec)} {new_version.spec.name} is the newest version"
    removed = tuple(p.spec.name for p in unused)
    # The new version is written in the same entry, so it needs no precondition.
    return Plan(with_preconditions(snapshot, changes), why=why), Rotation(new_version, tuple(sorted(users)), removed)


def prune_payloads(snapshot: Snapshot, kind: str, *, everything: bool) -> tuple[Plan, tuple[str, ...]]:
    """Remove unused old versions of secrets or configs. With `everything`, also remove unused newest versions."""
    candidates: list[Payload] = [*(snapshot.secrets() if kind == "secret" else snapshot.configs())]
    if not everything:
        newest_ids: dict[str, str] = {}
        candidates = [p for p in candidates if not _is_newest(snapshot, p, newest_ids)]
    unused = unused_versions(snapshot, candidates)
    names = tuple(sorted(p.spec.name for p in unused))
    return Plan(_deletes(unused), why=f"{plural(len(unused), kind)} pruned" if unused else ""), names


def _is_newest(snapshot: Snapshot, payload: Payload, newest_ids: dict[str, str]) -> bool:
    """Whether this is the newest version. `newest_ids` caches the id of the newest version for each base name."""
    base = name_key(base_name(payload))
    if base not in newest_ids:
        newest_ids[base] = versions_of(snapshot, payload)[-1].id
    return newest_ids[base] == payload.id


def base_name(payload: Payload) -> str:
    return payload.spec.labels.get(VERSION_OF_LABEL, payload.spec.name)


def versions_of(snapshot: Snapshot, payload: Payload) -> tuple[Payload, ...]:
    base = base_name(payload)
    if isinstance(payload, Secret):
        return secret_versions(snapshot, base)
    return config_versions(snapshot, base)


def _deletes(payloads: Iterable[Payload]) -> tuple[Change, ...]:
    return tuple(Delete("secret" if isinstance(p, Secret) else "config", p.id, p.version) for p in payloads)


def next_version(newest: Payload, data: bytes, id: str) -> Payload:
    base, number = base_name(newest), version_number(newest) + 1
    labels = {**newest.spec.labels, VERSION_OF_LABEL: base, VERSION_LABEL: str(number)}
    name = f"{base}.{number}"
    if isinstance(newest, Secret):
        return Secret(id=id, spec=replace(newest.spec, name=name, labels=labels, data=data))
    return Config(id=id, spec=replace(newest.spec, name=name, labels=labels, data=data))


def _with_version(spec: ServiceSpec, old_ids: set[str], new_version: Payload) -> ServiceSpec:
    def update(container: ContainerSpec) -> ContainerSpec:
        secrets = tuple(_rotated_secret(r, new_version) if r.secret_id in old_ids else r for r in container.secrets)
        configs = tuple(_rotated_config(r, new_version) if r.config_id in old_ids else r for r in container.configs)
        return replace(container, secrets=secrets, configs=configs)

    return replace(spec, task_template=map_containers(spec.task_template, update))


def _rotated_secret(reference: SecretReference, new_version: Payload) -> SecretReference:
    file = reference.file if reference.variable else _stable_target(reference.file, reference.secret_name)
    return replace(reference, secret_id=new_version.id, secret_name=new_version.spec.name, file=file)


def _rotated_config(reference: ConfigReference, new_version: Payload) -> ConfigReference:
    file = _stable_target(reference.file, reference.config_name)
    return replace(reference, config_id=new_version.id, config_name=new_version.spec.name, file=file)


def _stable_target(file: FileTarget, name: str) -> FileTarget:
    return file if file.name else replace(file, name=name)
