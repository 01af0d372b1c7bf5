"""`pyswarm volume kept …`: list, copy and remove the files that nodes keep because they would otherwise be lost."""

import sys
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from pyswarm.cli.client.relay import RelayClient, connect_relay
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import confirm, yes_option
from pyswarm.cli.commands.shared import (
    echo_each_failure,
    echo_list,
    echo_stderr,
    filter_option,
    format_option,
    parse_filters,
    quiet_option,
    run_for_names,
)
from pyswarm.cli.commands.volumes.cluster_lists import fail_if_incomplete
from pyswarm.cli.library.containers.unpack import unpack_untrusted
from pyswarm.cli.library.volumes.node_storage import NodeResults, query_storage
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.node_storage import KEPT_COLUMNS, kept_row
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.printable import escape_line
from pyswarm.common.rules.node_names import node_name
from pyswarm.common.rules.storage.kept_files import REASONS, describe_paths
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, NotFound
from pyswarm.proto.model.objects import Node
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet
from pyswarm.proto.v1.relay_pb2 import RelayRequest
from pyswarm.proto.v1.runtime_pb2 import KeptFilesRequest


class _Located(NamedTuple):
    node: Node
    files: KeptFileSet

    @property
    def request(self) -> KeptFilesRequest:
        files = self.files
        return KeptFilesRequest(id=files.id, stack=files.stack, service=files.service, node_id=self.node.id)


kept = CommandGroup("kept", help="Manage the files that deploys have replaced or tasks have left.")


@kept.command("ls", help="List saved files. The filters are stack, service, node and reason.")
@filter_option
@format_option
@quiet_option
@pass_settings
def list_kept(settings: Settings, filters: Sequence[str], format_: str, quiet: bool) -> None:
    keys = ("stack", "service", "reason")
    parsed = parse_filters(filters, (*keys, "node"), choices={"reason": REASONS})
    sets, results = _query(settings, parsed)
    matching = (each for each in sets if all(parsed.exact(key, getattr(each.files, key)) for key in keys))
    rows = [kept_row(*each, now=SYSTEM_CLOCK.now()) for each in matching]
    echo_list(rows, KEPT_COLUMNS, format_=format_, quiet=quiet)
    fail_if_incomplete(results)


@kept.command(
    "cp",
    help="Copy saved files into a new or empty directory on this machine. The default is kept-ID. With - as the "
    "directory, write a tar archive to standard output.",
)
@click.argument("id", metavar="ID")
@click.argument("directory", default="")
@pass_settings
def copy_kept(settings: Settings, id: str, directory: str) -> None:
    if directory == "-" and sys.stdout.isatty():
        raise click.UsageError("refusing to write an archive to a terminal: redirect the output, or name a directory")
    (located,) = _find(settings, [id])
    if directory == "-":
        run(_write_archive(settings, located))
        return
    destination = Path(directory or f"kept-{id}")
    try:
        _download(settings, located, destination)
    except OSError as error:
        raise FailedPrecondition(
            f"failed to write {error.filename or destination}: {error.strerror}", remedy="Choose another directory."
        ) from error
    echo_stderr(escape_line(f"Copied {describe_paths(located.files)} to {destination}"))
    if any((parent / ".git").exists() for parent in destination.resolve().parents):
        echo_stderr("That is inside a git repository. The files may hold secrets: remove them before `git add`.")


@kept.command("rm", help="Remove saved files.")
@yes_option
@click.argument("ids", metavar="ID...", nargs=-1, required=True)
@pass_settings
def remove_kept(settings: Settings, yes: bool, ids: Sequence[str]) -> None:
    by_id = {located.files.id: located for located in _find(settings, ids)}
    lines = (escape_line(f"  {id}: {describe_paths(each.files)} of {each.files.service}") for id, each in by_id.items())
    confirm("\n".join(("This permanently deletes:", *lines)), yes=yes)
    _remove(settings, by_id)


def remove_sets(settings: Settings, ids: Sequence[str]) -> None:
    _remove(settings, {located.files.id: located for located in _find(settings, ids)})


def _remove(settings: Settings, by_id: dict[str, _Located]) -> None:
    async def remove(relay: RelayClient, id: str) -> None:
        async with relay.open(RelayRequest(remove_kept_files=by_id[id].request)) as stream:
            await stream.wait()
        click.echo(id)

    echo_each_failure(run_for_names(connect_relay(settings), list(by_id), remove))


def _query(settings: Settings, filters: Filters) -> tuple[list[_Located], NodeResults]:
    """Return the sets that the user may see, newest first."""
    results = run(query_storage(settings, filters, kept_files=True))
    sets = [_Located(node, files) for node, report in results.reports for files in report.kept_files.sets]
    return sorted(sets, key=lambda located: -located.files.kept_at), results


def _find(settings: Settings, ids: Sequence[str]) -> list[_Located]:
    sets, results = _query(settings, Filters({}))
    by_id = {located.files.id: located for located in sets}
    if missing := [id for id in ids if id not in by_id]:
        silent = ", ".join(node_name(node) for node, _ in results.failures)
        advice = f" They may be on a node that did not answer: {silent}." if silent else ""
        raise NotFound(f"no such saved files: {', '.join(missing)}", remedy=f"`pyswarm data ls` lists them.{advice}")
    return [by_id[id] for id in ids]


def _download(settings: Settings, located: _Located, destination: Path) -> None:
    """Kept files have the names of a project's files, so they are never copied over existing ones."""
    is_new = not destination.exists()
    if not is_new and any(destination.iterdir()):
        raise AlreadyExists(f"directory {destination} is not empty", remedy="Name a new or empty directory.")
    destination.mkdir(exist_ok=True)
    try:
        run(unpack_untrusted(_archive(settings, located), ".", destination, keeps_owners=False))
    finally:
        if is_new and not any(destination.iterdir()):
            destination.rmdir()


async def _write_archive(settings: Settings, located: _Located) -> None:
    async for chunk in _archive(settings, located):
        sys.stdout.buffer.write(chunk)


async def _archive(settings: Settings, located: _Located) -> AsyncIterator[bytes]:
    async with connect_relay(settings) as relay, relay.open(RelayRequest(read_kept_files=located.request)) as stream:
        async for output in stream.outputs():
            yield output.data
