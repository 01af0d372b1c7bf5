"""Compare what the nodes hold for each scope with its disk quota (pure).

disk_meter.py asks the nodes. While a user's record has the excess, manager/api/access/quotas.py refuses growth.
See docs/contributing/decisions/measured-disk-quotas.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.alerts.catalogue import Subject, new_alert
from pyswarm.common.rules.storage.layer_usage import failed_with_full_layer
from pyswarm.common.rules.tasks.slot_history import slot_key
from pyswarm.common.specs.storage.cluster_volumes import cluster_options
from pyswarm.common.values.units import format_bytes
from pyswarm.manager.api.access.quotas import FREE_DISK
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.core.operations.defaults import restricting_users
from pyswarm.manager.store.changes import Change, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.users import User
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer

_TOLERANCE: Final = 0.1
"""A stored figure may be off by this share, because each write of a user makes a backup of the cluster due."""


def measured_users(snapshot: Snapshot) -> list[User]:
    return [user for user in snapshot.all(User) if user.spec.disk_quota_bytes or user.measured_disk_bytes]


def plan_disk_quotas(snapshot: Snapshot, answers: Collection[NodeStorageAnswer]) -> Plan:
    """Record which scopes exceed their quota, and free the layers that their users cannot delete."""
    totals = _bytes_by_user(snapshot, answers)
    changes: list[Change] = []
    exceeding_ids = set()
    for user in measured_users(snapshot):
        total = min(totals[user.id], 2**63 - 1)
        if is_over := 0 < user.spec.disk_quota_bytes < total:
            exceeding_ids.add(user.id)
        measured = total if is_over else 0
        if is_over != user.exceeds_disk_quota or abs(measured - user.measured_disk_bytes) > measured * _TOLERANCE:
            changes.append(Update(replace(user, measured_disk_bytes=measured)))
    disposable_ids = {id for answer in answers for id in answer.task_ids_without_anonymous_volumes}
    for service in snapshot.services() if exceeding_ids else ():
        if any(user.id in exceeding_ids for user in restricting_users(snapshot, service.stack)):
            changes += _obsolete_full_layers(snapshot, service, disposable_ids)
    return Plan(tuple(changes), why="the disk usage of scopes was measured")


def disk_quota_alerts(snapshot: Snapshot, _now: float) -> Iterator[Alert]:
    for user in snapshot.all(User):
        if user.exceeds_disk_quota:
            name = user.spec.name
            used, quota = format_bytes(user.measured_disk_bytes), format_bytes(user.spec.disk_quota_bytes)
            alert = new_alert("PyswarmQuotaExceeded", Subject("user", user.id, name), user=name, used=used, quota=quota)
            yield replace(alert, remedy=FREE_DISK)


def _bytes_by_user(snapshot: Snapshot, answers: Iterable[NodeStorageAnswer]) -> Counter[str]:
    services, volumes, totals = Counter[str](), Counter[str](), Counter[str]()
    for answer in answers:
        services.update(answer.service_bytes)
        volumes.update(answer.volume_bytes)
    for volume in snapshot.all(ManagedVolume):
        if volume.cluster is None:
            volumes[volume.name] += sum(copy.size_bytes for copy in volume.copies)
        else:
            volumes[volume.name] += cluster_options(volume.cluster.options).limit_bytes
    for sizes, is_in_scope in ((services, Scope.has_service), (volumes, Scope.has_volume)):
        for name, size_bytes in sizes.items():
            stacks = (name[:at] for at, character in enumerate(name) if character == "_")
            specs = {user.id: user.spec for stack in stacks for user in restricting_users(snapshot, stack)}
            totals.update({id: size_bytes for id, spec in specs.items() if is_in_scope(Scope.of(spec), snapshot, name)})
    return totals


def _obsolete_full_layers(snapshot: Snapshot, service: Service, disposable_ids: Collection[str]) -> Iterator[Delete]:
    """Yield the tasks that failed with a full layer, in slots where a later version runs.

    Failures of the current version stay, because their logs explain a problem that remains. So does a task
    with an anonymous volume, which may be the only copy of a database. Only its node knows of an image's `VOLUME`.
    """
    tasks = snapshot.tasks_of_service(service.id)
    current = (task for task in tasks if task.spec_version == service.spec_version)
    repaired = {slot_key(service, task) for task in current if task.state is TaskState.RUNNING}
    for task in filter(failed_with_full_layer, tasks):
        is_obsolete = task.spec_version != service.spec_version and slot_key(service, task) in repaired
        if is_obsolete and task.id in disposable_ids:
            yield Delete("task", task.id, task.version)
