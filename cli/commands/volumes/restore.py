"""`pyswarm volume restore`: restore a volume and those mounted with it, or all volumes of lost nodes."""

import asyncio
from collections import deque
from contextlib import nullcontext
from functools import partial
from typing import Final

import click

from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.run import run
from pyswarm.cli.client.storage.volumes import VolumesClient, connect_volumes
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.following import WaitTimedOut, wait_limit
from pyswarm.cli.commands.shared import echo_stderr, echo_warnings
from pyswarm.cli.commands.volumes.operations import (
    call,
    echo_phase,
    echo_result,
    echo_retained_copies,
    echo_started,
    node_option,
    operation_wait_options,
    run_operation,
)
from pyswarm.cli.failure import error_text
from pyswarm.cli.library.volumes.backups import VolumeRestore, plan_restore
from pyswarm.cli.library.waits.conditions import POLL_SECONDS, RemainingWork, wait_until
from pyswarm.cli.library.waits.volume_operations import OperationFollower
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.volumes.managed_volumes import RestorePlan
from pyswarm.cli.view.volumes.operations import lost_volumes_notice, not_restored_warning
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.values.human import natural_key
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.proto.model.health import HealthState
from pyswarm.proto.model.states import NodeState
from pyswarm.proto.model.volumes import ManagedVolume, VolumeOperation

UNKNOWN_NODE_SECONDS_MAX: Final = 120.0
PARALLEL_RESTORES: Final = 4
START_SECONDS: Final = 10.0
EXPLAINED_SERVICES_MAX: Final = 20


@click.command(
    cls=Command,
    help=(
        "Restore a volume from a backup, snapshot or saved copy. ID is an id or a label from `volume history` "
        "(default: the latest backup). Volumes that tasks mount together are restored together, from the same "
        "moment. The data that is replaced is kept until `volume discard`."
    ),
)
@click.option("--as", "new_name", metavar="NAME", help="Restore into a new volume, and leave this one as it is")
@click.option(
    "--to",
    "to_node",
    default="",
    metavar="NODE",
    help="Node to restore on (default: the volume's, or another if that is down or removed)",
)
@click.option(
    "--all-lost",
    is_flag=True,
    help="Restore every volume whose node is down or removed, or has lost it, and list the services that do not start",
)
@click.option("--only", is_flag=True, help="Restore a volume alone, even if tasks mount it together with others")
@node_option
@click.option("--dry-run", is_flag=True, help="Show what would be replaced, and change nothing")
@yes_option
@operation_wait_options
@click.argument("name", metavar="[VOLUME]", required=False)
@click.argument("id", metavar="[ID]", required=False)
@pass_settings
def restore(
    settings: Settings,
    new_name: str | None,
    to_node: str,
    all_lost: bool,
    only: bool,
    node: str,
    dry_run: bool,
    yes: bool,
    detach: bool,
    name: str | None,
    id: str | None,
) -> None:
    if "" in (new_name, id):  # an unset shell variable must not replace the volume, or select another backup
        raise InvalidArgument(
            f"{'--as' if new_name == '' else 'the ID'} is empty", remedy="Give it a value, or leave it out."
        )
    if dry_run and new_name:
        raise click.UsageError("--dry-run cannot be combined with --as, which replaces nothing")
    if all_lost:
        if name is not None or new_name or node:
            raise click.UsageError("--all-lost cannot be combined with VOLUME, --as or --node")
        _restore_all_lost(settings, to_node=to_node, only=only, dry_run=dry_run, yes=yes, detach=detach)
        return
    if name is None:
        raise click.UsageError("give a VOLUME, or --all-lost")

    plan = call(
        settings,
        partial(plan_restore, name=name, node=node, id=id or "", new_name=new_name or "", to_node=to_node, only=only),
    )
    confirm_and_restore(settings, plan, dry_run=dry_run, yes=yes, detach=detach)


def confirm_and_restore(settings: Settings, plan: VolumeRestore, *, dry_run: bool, yes: bool, detach: bool) -> None:
    echo_warnings(plan.warnings)
    notice = "\n".join(map(escape_line, plan.details))
    if dry_run:
        click.echo(notice)
        return
    if plan.is_risky:
        confirm(notice, yes=yes)
    run_operation(settings, lambda client: plan.apply(client.control), detach=detach)


def _plan(settings: Settings, volume: ManagedVolume, *, to_node: str, only: bool) -> RestorePlan:
    """Plan the restore of a set, and print the managers' warnings."""
    plan = call(
        settings,
        lambda client: client.plan_restore(volume.name, node=volume.node_id, id="", to_node=to_node, only=only),
    )
    echo_warnings(plan.warnings)
    return plan


def _restore_all_lost(settings: Settings, *, to_node: str, only: bool, dry_run: bool, yes: bool, detach: bool) -> None:
    call(settings, _wait_for_unknown_nodes)
    reports = call(settings, lambda client: client.reports(with_unrecorded=True))
    lost = [report for report in reports if report.is_data_lost]
    restorable = []
    for report in sorted(lost, key=lambda report: (natural_key(report.volume.name), report.node)):
        if report.volume.policy.target or report.volume.backups:
            restorable.append(report.volume)
        else:
            echo_warnings([not_restored_warning(report)])
    if not restorable:
        echo_stderr("Nothing to restore: no volume with a backup target is lost, or on a node that is down or removed.")
    plans, failed = _plan_sets(settings, restorable, to_node=to_node, only=only)
    count = len(failed) + sum(len(plan.volumes) for plan in plans)
    if plans:
        lines = lost_volumes_notice(plans, to_node=to_node, now=SYSTEM_CLOCK.now())
        notice = "\n".join(map(escape_line, lines))
        if dry_run:
            click.echo(notice)
        else:
            confirm(notice, yes=yes)
            failed += _restore_sets(settings, plans, to_node=to_node, only=only, detach=detach)
    if not (detach or dry_run):
        try:
            call(settings, lambda client: _report_services(client.control, START_SECONDS if count > len(failed) else 0))
        except SwarmError as error:
            echo_warnings([f"failed to check the services: {error.message}. `pyswarm service ls` shows their state."])
    if failed:
        raise FailedPrecondition(
            f"{'cannot' if dry_run else 'failed to'} restore {len(failed)} of {count} volumes: {', '.join(failed)}",
            remedy="Fix the causes above, and run the command again: it skips the volumes that were restored.",
        )


def _plan_sets(
    settings: Settings, volumes: list[ManagedVolume], *, to_node: str, only: bool
) -> tuple[list[RestorePlan], list[str]]:
    """Plan each set of volumes that are mounted together. Also return the names of the volumes that cannot be restored,
    after printing why.
    """
    plans, refused, planned_ids = [], [], set[str]()
    for volume in volumes:
        if volume.id in planned_ids:
            continue
        try:
            plans.append(_plan(settings, volume, to_node=to_node, only=only))
            planned_ids.update(planned.id for planned in plans[-1].volumes)
        except SwarmError as error:
            echo_stderr(error_text(error))
            refused.append(volume.name)
    return plans, refused


def _restore_sets(settings: Settings, plans: list[RestorePlan], *, to_node: str, only: bool, detach: bool) -> list[str]:
    """Restore several sets at a time, and return the names of the volumes that failed. The causes are printed."""
    queue, failed, succeeded = deque(plans), list[str](), list[VolumeOperation]()

    async def restore_set(volume: ManagedVolume) -> None:
        async with connect_volumes(settings) as client:
            operation = await client.restore(
                volume.name, node=volume.node_id, id="", new_name="", to_node=to_node, only=only
            )
        if detach:
            echo_started(operation)
            return
        follower = OperationFollower(settings, operation, echo_phase)
        await follower.run()
        echo_result(follower)
        succeeded.append(follower.operation)

    async def work() -> None:
        while queue:
            volumes = queue.popleft().volumes
            try:
                await restore_set(volumes[0])
            except SwarmError as error:
                echo_stderr(error_text(error))
                failed.extend(volume.name for volume in volumes)

    async def run_workers() -> None:
        async with nullcontext() if detach else wait_limit():
            await asyncio.gather(*(work() for _ in range(PARALLEL_RESTORES)))

    try:
        run(run_workers())
    except (KeyboardInterrupt, WaitTimedOut):
        echo_stderr("Interrupted, but the restores that have started continue. To stop one: pyswarm volume cancel NAME")
        if remaining := [volume.name for plan in queue for volume in plan.volumes]:
            echo_stderr(f"Not started: {', '.join(remaining)}. Run the command again to restore them.")
        raise
    echo_retained_copies(settings, succeeded)
    return failed


async def _report_services(client: ControlClient, wait_seconds: float) -> None:
    """Give the services time to start, and print the cause and the remedies of `why` for each that has not."""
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
        echo_warnings([f"service {name}: {healths[name].text}"])
        for remedy in remedies or [f"Follow it with `pyswarm why {name}`."]:
            echo_stderr(f"  - {escape_line(remedy)}")
    if unknown := sorted(node_name(node) for node in await client.nodes() if node.status.state is NodeState.UNKNOWN):
        remedy = "If they are gone for good, run `pyswarm node rm --force NODE`, and this command again."
        echo_warnings(
            [f"tasks still count as running on nodes that have not reconnected: {', '.join(unknown)}. {remedy}"]
        )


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
        echo_stderr(f"Waiting, because {remaining.error.message}. {remaining.error.remedy}")
        await wait_until(client.control, check, kinds=("node",))
