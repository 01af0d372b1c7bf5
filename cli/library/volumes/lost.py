"""Restore all volumes whose data is lost: plan the sets that are mounted together, restore them, and check services.

A volume that cannot be restored does not stop the others: its error goes to the caller's `on_error`.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.storage.volumes import VolumesClient, connect_volumes
from pyswarm.cli.library.waits.conditions import POLL_SECONDS, RemainingWork, wait_until
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import RestorePlan
from pyswarm.cli.view.volumes.operations import not_restored_warning
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import natural_key
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOperation

UNKNOWN_NODE_SECONDS_MAX: Final = 120.0
PARALLEL_RESTORES: Final = 4
START_SECONDS: Final = 10.0
EXPLAINED_SERVICES_MAX: Final = 20

OnError = Callable[[SwarmError], None]


async def plan_restores(
    client: VolumesClient, *, to_node: str, only: bool, on_error: OnError
) -> tuple[list[RestorePlan], list[str]]:
    """Return a plan for each set, and the names of the volumes whose restore the managers refuse."""
    await _wait_for_unknown_nodes(client)

    plans, refused, planned_ids = [], [], set[str]()
    for volume in await _restorable_volumes(client):
        if volume.id in planned_ids:
            continue
        try:
            plan = await client.plan_restore(volume.name, node=volume.node_id, id="", to_node=to_node, only=only)
        except SwarmError as error:
            on_error(error)
            refused.append(volume.name)
            continue
        notices.warn_each(plan.warnings)
        plans.append(plan)
        planned_ids.update(planned.id for planned in plan.volumes)
    return plans, refused


class SetRestores:
    """Restores several sets at a time. `failed` and `not_started` name volumes, also after a cancellation."""

    def __init__(self, settings: Settings, plans: Sequence[RestorePlan], *, to_node: str, only: bool) -> None:
        self._settings = settings
        self._queue = deque(plans)
        self._to_node = to_node
        self._only = only
        self.failed: list[str] = []

    @property
    def not_started(self) -> list[str]:
        return [volume.name for plan in self._queue for volume in plan.volumes]

    async def run(self, follow: Callable[[VolumeOperation], Awaitable[None]], *, on_error: OnError) -> None:
        """`follow` receives each operation that has started. The next one starts when it returns or raises."""

        async def work() -> None:
            while self._queue:
                volumes = self._queue.popleft().volumes
                try:
                    await follow(await self._start(volumes[0]))
                except SwarmError as error:
                    on_error(error)
                    self.failed.extend(volume.name for volume in volumes)

        await asyncio.gather(*(work() for _ in range(PARALLEL_RESTORES)))

    async def _start(self, volume: ManagedVolume) -> VolumeOperation:
        async with connect_volumes(self._settings) as client:
            return await client.restore(
                volume.name, node=volume.node_id, id="", new_name="", to_node=self._to_node, only=self._only
            )


async def report_services(client: ControlClient, wait_seconds: float) -> None:
    """Give the services time to start, and report the cause and the remedies of `why` for each that has not."""
    now = asyncio.get_running_loop().time
    deadline = now() + wait_seconds
    while True:
        healths = {row.service.spec.name: row.health for row in await client.services() if row.health}
        names = [name for name, health in healths.items() if health.is_problem or health.state == HealthState.STARTING]
        if not names or now() >= deadline:
            break
        await asyncio.sleep(POLL_SECONDS)
    for index, name in enumerate(sorted(names, key=natural_key)):
        remedies = (await client.explain(name)).remedies if index < EXPLAINED_SERVICES_MAX else ()
        notices.warn(f"service {name}: {healths[name].text}")
        for remedy in remedies or [f"Follow it with `pyswarm why {name}`."]:
            notices.note(f"  - {escape_line(remedy)}")
    if unknown := sorted(node_name(node) for node in await client.nodes() if node.status.state is NodeState.UNKNOWN):
        remedy = "If they are gone for good, run `pyswarm node rm --force NODE`, and this command again."
        notices.warn(f"tasks still count as running on nodes that have not reconnected: {', '.join(unknown)}. {remedy}")


async def _wait_for_unknown_nodes(client: VolumesClient) -> None:
    """Wait for nodes in the unknown state. After a cluster restore, workers get a minute to reconnect before their
    volumes count as lost.
    """
    node_names = {report.volume.node_id: report.node for report in await client.reports()}

    async def check() -> RemainingWork | None:
        unknown = {node.id for node in await client.control.nodes() if node.status.state is NodeState.UNKNOWN}
        names = sorted(escape_line(name) for node_id, name in node_names.items() if node_id in unknown)
        error = FailedPrecondition(
            f"nodes with volumes have neither reconnected nor been declared down: {', '.join(names)}",
            remedy="If they are gone for good, remove them: `pyswarm node rm --force NODE`.",
        )
        return RemainingWork(len(names), UNKNOWN_NODE_SECONDS_MAX, error) if names else None

    if (remaining := await check()) is not None:
        notices.note(f"Waiting, because {remaining.error.message}. {remaining.error.remedy}")
        await wait_until(client.control, check, kinds=("node",))


async def _restorable_volumes(client: VolumesClient) -> list[ManagedVolume]:
    """Return the lost volumes that may have a backup, and warn of the others."""
    lost = [report for report in await client.reports(with_unrecorded=True) if report.is_data_lost]
    restorable = []
    for report in sorted(lost, key=lambda report: (natural_key(report.volume.name), report.node)):
        if report.volume.policy.target or report.volume.backups:
            restorable.append(report.volume)
        else:
            notices.warn_each([not_restored_warning(report)])
    if not restorable:
        notices.note(
            "Nothing to restore: no volume with a backup target is lost, or on a node that is down or removed."
        )
    return restorable
