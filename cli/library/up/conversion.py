"""Turn a running service's private copy of a folder into the folder's volume, with what its task has written.

This is an update of its own, to the files that the service already runs. The deploy that follows is then an ordinary
merge, which asks about conflicts, and whose rollback keeps the volume.
"""

from collections.abc import Iterator, Sequence
from itertools import product

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.tasks.written_files import written_files
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.progress import Progress
from pyswarm.cli.library.projects.summary import ServiceSummary
from pyswarm.cli.library.projects.volume_names import is_data_volume_name
from pyswarm.cli.library.waits.services import follow, prepare_goal
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.specs.storage.image_mounts import with_converted_copies
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import Mount, Placement, ServiceSpec, mounts_of, named_containers
from pyswarm.proto.model.states import TaskState


class Conversion(Struct, frozen=True):
    """`spec` is the deployed one with volumes at `targets`. A task that has written there runs on `node_id`.

    `planned` is the placement in the project's files.
    """

    service_id: str
    spec: ServiceSpec
    targets: tuple[str, ...]
    node_id: str
    planned: Placement

    @property
    def volumes(self) -> set[str]:
        return {mount.source for mount in mounts_of(self.spec.task_template) if mount.merge_path}

    def __str__(self) -> str:
        return (
            f"service {self.spec.name} has a private copy of {', '.join(self.targets)}. It restarts once more, to move "
            "that into a volume with what its task has written. If the volume is on another node, those files are "
            "kept instead: see `pyswarm data ls`"
        )


def plan_conversions(
    stack: str, specs: Sequence[ServiceSpec], rows: Sequence[ServiceRow], tasks: TaskList
) -> Iterator[Conversion]:
    """`specs` are about to be deployed (pure). What an ended task has written is among its node's kept files."""
    planned = {spec.name: spec for spec in specs}
    for row in rows:
        if row.spec.name not in planned or row.spec.mode.is_job:
            continue
        running = [
            task for task in tasks.tasks if task.service_id == row.service.id and task.state is TaskState.RUNNING
        ]
        if not running:
            continue

        new_spec = planned[row.spec.name]
        converted = list(_converted_mounts(stack, old=row.spec, new=new_spec))
        if converted:
            yield Conversion(
                service_id=row.service.id,
                spec=with_converted_copies(row.spec, converted),
                targets=tuple(sorted({mount.target for mount in converted})),
                node_id=min(running, key=lambda task: task.slot).node_id,
                planned=new_spec.task_template.placement,
            )


def _converted_mounts(stack: str, *, old: ServiceSpec, new: ServiceSpec) -> Iterator[Mount]:
    """Yield each volume that takes the place of a private copy, set to merge the files from which that was made."""
    old_containers = named_containers(old.task_template)
    new_containers = named_containers(new.task_template)
    for name in old_containers.keys() & new_containers.keys():
        copies = [mount for mount in old_containers[name].mounts if mount.writable]
        for copy, volume in product(copies, new_containers[name].mounts):
            if volume.target == copy.target and is_data_volume_name(stack, volume.source):
                yield replace(volume, seed_image="", merge_image=copy.source, merge_path=f"/{copy.subpath}")


async def convert(
    client: ControlClient,
    conversions: Sequence[Conversion],
    services: Sequence[ServiceSummary],
    volumes: dict[str, str],
    progress: Progress,
) -> None:
    """`volumes` has the ids of the nodes of those that exist. Raises SwarmError."""
    counts = {}
    for conversion in conversions:
        counts[conversion.service_id] = sum(task.count for task in await written_files(client, conversion.service_id))
    _check_placement(conversions, services)

    # The first service decides where a shared folder's volume is, and wins where two have written one file.
    for conversion in sorted(conversions, key=lambda conversion: -counts[conversion.service_id]):
        spec = conversion.spec
        names = conversion.volumes
        if any(volumes.get(name, conversion.node_id) != conversion.node_id for name in names):
            # It follows the volume, which its deployed constraints may forbid.
            spec = replace(spec, task_template=replace(spec.task_template, placement=conversion.planned))

        notices.note(f"Moving {', '.join(conversion.targets)} of {spec.name} into {', '.join(sorted(names))}")
        goal = await prepare_goal(client, conversion.service_id, spec.name)
        is_placed = spec.mode.is_per_node or not names.isdisjoint(volumes)
        await _update(client, conversion.service_id, spec if is_placed else _on_node(spec, conversion.node_id))
        await follow(client, [goal], progress.services())
        await _update(client, conversion.service_id, spec)  # a change of placement restarts no task
        volumes = dict.fromkeys(names, conversion.node_id) | volumes


def _check_placement(conversions: Sequence[Conversion], services: Sequence[ServiceSummary]) -> None:
    """Raise FailedPrecondition if constraints keep apart the services that are to share a volume (pure).

    Private copies allowed that. A conversion would stop such a service, and no node could start it again.
    """
    nodes = {service.name: service.nodes for service in services}
    for volume in sorted({name for conversion in conversions for name in conversion.volumes}):
        users = [each for each in conversions if volume in each.volumes and not each.spec.mode.is_per_node]
        is_constrained = any(each.planned.constraints for each in users)
        if is_constrained and len({node for each in users for node in nodes[each.spec.name]}) > 1:
            places = (f"{each.spec.name} on {', '.join(nodes[each.spec.name])}" for each in users)
            raise FailedPrecondition(
                f"volume {volume} would be on one node, but its services are placed apart: {'; '.join(places)}",
                remedy="Nothing was changed. Change their constraints, add `:ro` to the mounts if no service writes "
                "the folder, or set `x-pyswarm: files` to keep a private copy for each.",
            )


def _on_node(spec: ServiceSpec, node_id: str) -> ServiceSpec:
    placement = spec.task_template.placement
    placement = replace(placement, constraints=(*placement.constraints, f"node.id=={node_id}"))
    return replace(spec, task_template=replace(spec.task_template, placement=placement))


async def _update(client: ControlClient, service_id: str, spec: ServiceSpec) -> None:
    await update_with_retry(lambda: client.service(service_id), lambda service: client.update_service(service, spec))
