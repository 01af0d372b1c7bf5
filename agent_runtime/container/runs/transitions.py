"""Update a restartable container between runs, first on disk and then in its record. Call with its lock held."""

import asyncio

from pyswarm.agent_runtime.container.changes import Renamed, ResetForRestart, StartAborted
from pyswarm.agent_runtime.container.entry import Entry
from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.record import ContainerOutcome, PreviousRun, with_name, with_network
from pyswarm.agent_runtime.container.runs import files
from pyswarm.common.log import get_logger
from pyswarm.common.values.container_name import container_name
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.v1 import runtime_pb2 as pb

log = get_logger(__name__)


async def prepare_next_run(inventory: Inventory, entry: Entry, network: pb.StartContainerInRequest | None) -> None:
    """Prepare a container that is not running for a start, in a new network if one is given.

    Raises FailedPrecondition if the disk write fails.
    """
    if entry.record.outcome is not None:
        await entry.cleaned.wait()
    record = entry.record
    config = record.config if network is None else with_network(record.config, network)
    previous = record.last_run
    try:
        if network is not None and config != record.config:
            files.write_network(entry.directory, network)
        if previous is not None:
            files.recreate_fifos(entry.directory, config)
        files.reset(entry.directory, record, previous)
    except OSError as error:
        raise _disk_write_error(entry, error) from error
    inventory.apply(entry, ResetForRestart(config, previous))
    entry.reset_for_next_run()


def record_failed_start(inventory: Inventory, entry: Entry, outcome: ContainerOutcome) -> None:
    """Record a failed start: the container stays created, with the timestamps of its previous run."""
    record = entry.record
    previous = record.previous_run or PreviousRun(0.0, ContainerOutcome(0, 0.0))
    failed = PreviousRun(
        previous.started_at, ContainerOutcome(outcome.exit_code, previous.outcome.finished_at, error=outcome.error)
    )
    try:
        files.reset(entry.directory, record, failed)
    except OSError as error:
        # The next start cleans up, or reports why it cannot.
        log.error("failed to record why the container did not start", container=record.id, error=error)
    inventory.apply(entry, StartAborted(record.config, failed))
    entry.detach_clients(outcome)


async def rename(inventory: Inventory, entry: Entry, name: str) -> None:
    """Rename a container; its log driver uses the new name from the next start on. The caller must check that the name
    is free. Raises InvalidArgument, FailedPrecondition.
    """
    if not name:
        raise InvalidArgument("a container's new name is empty", remedy="Specify a name.")
    if not entry.record.config.restartable:
        raise FailedPrecondition(
            f"container {entry.record.id} cannot be renamed", remedy="Only standalone containers can be renamed."
        )
    old_name = container_name(entry.record.id, entry.record.config)
    if name == old_name:
        return
    try:
        await asyncio.to_thread(files.write_name, entry.directory, name)
    except OSError as error:
        raise _disk_write_error(entry, error) from error
    inventory.apply(entry, Renamed(with_name(entry.record.config, name)))
    inventory.events.emit("rename", entry.record, oldName=f"/{old_name}")


def _disk_write_error(entry: Entry, error: OSError) -> FailedPrecondition:
    return FailedPrecondition(
        f"failed to write the state of container {entry.record.id} to this node's disk: {error.strerror}",
        remedy=f"Free disk space, or repair the disk: `df -h {entry.directory}`.",
    )
