"""Turn a running service's private copy of a folder into the folder's volume, with what its task has written.

This is an update of its own, to the files that the service already runs. The deploy that follows is then an ordinary
merge, which asks about conflicts, and whose rollback keeps the volume.
"""

import sys
from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.written_files import written_files
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.progress.follow import follow, prepare_goal
from pyswarm.cli.progress.reporter import Reporter
from pyswarm.cli.projects.mounts.volume_names import is_data_volume_name
from pyswarm.cli.records import ServiceRow, TaskList
from pyswarm.common.rules.agent_features import template_features
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.specs.image_mounts import with_converted_copies
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import ServiceSpec, mounts_of, named_containers
from pyswarm.proto.model.states import TaskState


class Conversion(Struct, frozen=True):
    """`spec` is the deployed one with volumes at `targets`. A task that has written there runs on `node_id`."""

    service_id: str
    spec: ServiceSpec
    targets: tuple[str, ...]
    node_id: str

    def __str__(self) -> str:
        return (
            f"service {self.spec.name} has a private copy of {', '.join(self.targets)}. It restarts once more, to move "
            "that into a volume with what its task has written"
        )


def plan_conversions(
    stack: str, specs: Sequence[ServiceSpec], rows: Sequence[ServiceRow], tasks: TaskList
) -> Iterator[Conversion]:
    """`specs` are about to be deployed (pure). What an ended task has written is among its node's kept files."""
    planned = {spec.name: spec for spec in specs}
    for row in rows:
        running = [
            task for task in tasks.tasks if task.service_id == row.service.id and task.state is TaskState.RUNNING
        ]
        if row.spec.name not in planned or not running or row.spec.mode.is_job:
            continue
        old, new = (named_containers(spec.task_template) for spec in (row.spec, planned[row.spec.name]))
        converted = [
            replace(volume, seed_image="", merge_image=mount.source, merge_path=f"/{mount.subpath}")
            for name in old.keys() & new.keys()
            for mount in old[name].mounts
            if mount.writable
            for volume in new[name].mounts
            if volume.target == mount.target and is_data_volume_name(stack, volume.source)
        ]
        if converted:
            targets = tuple(sorted({mount.target for mount in converted}))
            node_id = min(running, key=lambda task: task.slot).node_id
            yield Conversion(row.service.id, with_converted_copies(row.spec, converted), targets, node_id)


async def convert(client: ControlClient, conversions: Sequence[Conversion], volumes: set[str], *, quiet: bool) -> None:
    """`volumes` are those that exist. Raises SwarmError."""
    counts = {}
    for conversion in conversions:
        node = await client.node(conversion.node_id)
        if not set(template_features(conversion.spec.task_template)).issubset(node.description.features):
            raise FailedPrecondition(
                f"service {conversion.spec.name} has its files on node {node_name(node)}, which cannot merge folders",
                remedy="Nothing was changed. Upgrade that node, and run the command again.",
            )
        counts[conversion.service_id] = sum(task.count for task in await written_files(client, conversion.service_id))
    # The first service decides where a shared folder's volume is, and wins where two have written one file.
    for conversion in sorted(conversions, key=lambda conversion: -counts[conversion.service_id]):
        spec = conversion.spec
        names = {mount.source for mount in mounts_of(spec.task_template) if mount.merge_path}
        echo_stderr(f"Moving {', '.join(conversion.targets)} of {spec.name} into {', '.join(sorted(names))}")
        goal = await prepare_goal(client, conversion.service_id, spec.name)
        is_placed = spec.mode.is_per_node or not names.isdisjoint(volumes)
        await _update(client, conversion.service_id, spec if is_placed else _on_node(spec, conversion.node_id))
        await follow(client, [goal], Reporter(sys.stdout, is_quiet=quiet))
        await _update(client, conversion.service_id, spec)  # a change of placement restarts no task
        volumes |= names


def _on_node(spec: ServiceSpec, node_id: str) -> ServiceSpec:
    placement = spec.task_template.placement
    placement = replace(placement, constraints=(*placement.constraints, f"node.id=={node_id}"))
    return replace(spec, task_template=replace(spec.task_template, placement=placement))


async def _update(client: ControlClient, service_id: str, spec: ServiceSpec) -> None:
    (row,) = await client.services([service_id])
    await client.update_service(row.service, spec)
