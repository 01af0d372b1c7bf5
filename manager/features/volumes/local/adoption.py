"""Decide how the anonymous volumes of a service's tasks become named ones, with their files (pure).

A node renames the directory under the running container, so nothing is copied, and a failure leaves the task as it
was. api/stack_volumes.py calls the nodes.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.mount_claims import slot_values
from pyswarm.common.rules.tasks.slot_history import slot_key
from pyswarm.common.specs.storage.replica_volumes import can_name, with_replica_volume
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.core.tasks.placement import is_lost
from pyswarm.manager.core.tasks.task_data import has_run
from pyswarm.manager.core.volumes.locations import VolumeLocations, name_list
from pyswarm.manager.core.volumes.relocation import adopt_volume
from pyswarm.manager.store.changes import Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.keeps import ReplicaVolume
from pyswarm.proto.model.objects import STACK_LABEL, Node, Service, Task
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.v1.runtime_pb2 import AdoptVolumeRequest


class Adoption(NamedTuple):
    slot: int
    node: Node
    request: AdoptVolumeRequest


def plan_adoptions(snapshot: Snapshot, service: Service, volume: ReplicaVolume) -> list[Adoption]:
    """Return a request for the task that has each slot's latest files. Raises FailedPrecondition."""
    if not can_name(service.spec.task_template, volume):
        return []
    locations, adoptions = VolumeLocations(snapshot), []
    for task in _tasks_with_files(snapshot, service):
        if (node := snapshot.node(task.node_id)) is None:
            continue
        if is_lost(node):
            raise FailedPrecondition(f"its node {node_name(node)} is down", remedy="Try again when it is back.")
        name = expand_placeholders(volume.source, slot_values(service.spec.name, task.slot))
        elsewhere = [hostname for id, hostname in locations.all_nodes(name).items() if id != node.id]
        if elsewhere and not service.spec.mode.is_per_node:
            raise FailedPrecondition(f"volume {name} already has other files, on {name_list(elsewhere)}")
        request = AdoptVolumeRequest(task_id=task.id, container=volume.container, target=volume.target, name=name)
        request.labels[STACK_LABEL] = service.stack
        adoptions.append(Adoption(task.slot, node, request))
    return adoptions


def record_adoptions(snapshot: Snapshot, service: Service, volume: ReplicaVolume, adopted: Sequence[Adoption]) -> Plan:
    """Record each slot's node, and add the mount to the stack's history, or a rollback would hide the data."""

    def with_mount(specs: Sequence[ServiceSpec]) -> tuple[ServiceSpec, ...]:
        return tuple(with_replica_volume(spec, volume) if spec.name == service.spec.name else spec for spec in specs)

    changes = list(adopt_volume(snapshot, service, volume.source, [(slot, node) for slot, node, _ in adopted]))
    if (stack := snapshot.stack(service.stack)) is not None:
        changes.append(Update(replace(stack, services=with_mount(stack.services), previous=with_mount(stack.previous))))
    return Plan(tuple(changes), why=f"an anonymous volume of {service.spec.name} got a name")


def _tasks_with_files(snapshot: Snapshot, service: Service) -> Iterable[Task]:
    """Return each slot's running task or, without one, the last that has run.

    That may be a task of the history: an anonymous volume is deleted with its task, so no record could stand in for it.
    """
    tasks = [task for task in snapshot.tasks_of_service(service.id) if has_run(task)]
    last = {slot_key(service, task): task for task in tasks}
    # Under start-first, a newer task has an empty volume, whether it still runs or has failed.
    oldest_live = {slot_key(service, task): task for task in reversed(tasks) if task.is_live}
    return (last | oldest_live).values()
