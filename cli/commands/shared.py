"""Options, output helpers and error handling shared by several commands."""

import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from types import MappingProxyType
from typing import Any, TypeVar

import click
from click.core import ParameterSource

from pyswarm.cli.client.run import run_with
from pyswarm.cli.command_classes import all_of
from pyswarm.cli.failure import error_text
from pyswarm.cli.output import write_raw
from pyswarm.cli.view.table import Column, Row, json_text, render_list, render_template
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.printable import escape_line, escape_message
from pyswarm.proto.errors import InvalidArgument, Problem, SwarmError

Command = Callable[..., Any]
T = TypeVar("T")
Client = TypeVar("Client")


format_option = click.option(
    "--format",
    "format_",
    default="",
    metavar="json|TEMPLATE",
    help="Format output using a Go template, or as JSON lines",
)
quiet_option = click.option("-q", "--quiet", is_flag=True, help="Only display IDs")
filter_option = click.option(
    "-f",
    "--filter",
    "filters",
    multiple=True,
    metavar="KEY=VALUE",
    help="Filter output based on conditions provided",
)
prune_filter_option = click.option(
    "--filter",
    "filters",
    multiple=True,
    metavar="KEY=VALUE",
    help="Provide filter values: until=TIME, label=NAME[=VALUE]",
)
no_trunc_option = click.option("--no-trunc", is_flag=True, help="Do not truncate output")
backup_target_option = click.option(
    "--target", default="", metavar="TARGET", help="Backup target (default: the volume's, or the cluster's only one)"
)
address_options = all_of(
    click.option(
        "--advertise-addr",
        default="",
        metavar="HOST|INTERFACE[:PORT]",
        help="IP address or DNS name advertised to other nodes",
    ),
    click.option(
        "--listen-addr",
        default="0.0.0.0",
        metavar="IP|INTERFACE[:PORT]",
        help="Listen address; a manager also uses the next port (default 0.0.0.0:2377)",
    ),
    click.option(
        "--raft-port", type=click.IntRange(1, 65535), metavar="PORT", help="A manager's port for Raft (default 7946)"
    ),
    click.option(
        "--data-path-addr", default="", metavar="IP|INTERFACE", help="Address or interface to use for data path traffic"
    ),
)
"""The addresses of a node that creates, joins or restores a cluster."""
log_time_options = all_of(
    click.option(
        "--since",
        default="",
        metavar="TIME",
        help="Show logs since a timestamp (2026-01-02T13:23:37Z) or relative time (42m, 3d)",
    ),
    click.option(
        "--until", default="", metavar="TIME", help="Show logs before a timestamp or relative time, then exit"
    ),
    click.option("-t", "--timestamps", is_flag=True, help="Show timestamps"),
)


def object_format_option(command: Command) -> Command:
    """Like `format_option`, with `-f` as its short form. In list commands `-f` is `--filter`."""
    text = "Format output using a Go template, or as JSON"
    return click.option("-f", "--format", "format_", default="", metavar="json|TEMPLATE", help=text)(command)


def details_option(command: Command) -> Command:
    text = "Show the labels and environment variables selected by the log options `labels` and `env`"
    return click.option("--details", is_flag=True, help=text)(command)


def container_option(command: Command) -> Command:
    text = "Sidecar or init container of the task (default: its main container)"
    return click.option("--container", default="", metavar="NAME", help=text)(command)


def event_bounds_options(command: Command) -> Command:
    """Add the options `since` and `until`, the time range of the events to show."""
    since_help = "Show events since a timestamp (2026-01-02T13:23:37Z) or relative time (42m)"
    since = click.option("--since", default="", metavar="TIME", help=since_help)
    until = click.option("--until", default="", metavar="TIME", help="Stream events until this timestamp")
    return since(until(command))


def echo_list(rows: Sequence[Row], columns: Sequence[Column], *, format_: str, quiet: bool, id_key: str = "ID") -> None:
    """Print a list; print nothing if it is empty and has no header."""
    text = render_list(rows, columns, format_=format_, quiet=quiet, id_key=id_key, exact_values=not sys.stdout.isatty())
    if rows or text:
        write_raw(sys.stdout, f"{text}\n")


def echo_template(format_: str, value: Mapping[str, Any]) -> None:
    """Print a value with a `--format` template: escaped on a terminal, and verbatim otherwise."""
    write_raw(sys.stdout, f"{render_template([value], format_, exact_values=not sys.stdout.isatty())}\n")


def echo_formatted(format_: str, value: Mapping[str, Any]) -> None:
    """Print a value as `--format` requests: as one line of JSON, or with a template."""
    if format_ == "json":
        click.echo(json_text(value))
    else:
        echo_template(format_, value)


def echo_event(event: Mapping[str, Any], at: float, format_: str) -> None:
    """Print an event that has Docker's field names: as one line of text, as JSON, or with a template."""
    if format_:
        echo_formatted(format_, event)
    else:
        actor = event["Actor"]
        attributes = ", ".join(f"{key}={value}" for key, value in sorted(actor["Attributes"].items()))
        click.echo(escape_line(f"{rfc3339_micros(at)} {event['Type']} {event['Action']} {actor['ID']} ({attributes})"))


def echo_objects(objects: Sequence[Mapping[str, Any]], format_: str) -> None:
    """Print the results of `inspect` as one JSON list, or each one with a template."""
    if format_ in ("", "json"):
        click.echo(json_text(objects, indent=4))
    else:
        for item in objects:
            echo_template(format_, item)


def parse_filters(
    texts: Sequence[str], keys: Sequence[str], *, choices: Mapping[str, Sequence[str]] = MappingProxyType({})
) -> Filters:
    """Parse `key=value` filter options.

    Raises InvalidArgument for an unknown key, and for a value that is not among its `choices`: otherwise a script would
    mistake a typo for an empty list.
    """
    filters: dict[str, list[str]] = {}
    for text in texts:
        key, equals, value = (part.strip() for part in text.partition("="))
        key = key.lower()
        if not equals or key not in keys:
            raise InvalidArgument(
                f'invalid filter "{text}"', remedy=f"Use KEY=VALUE with one of these keys: {', '.join(keys)}."
            )
        if value not in choices.get(key, (value,)):
            raise InvalidArgument(f'invalid filter "{text}"', remedy=f"Use one of {', '.join(choices[key])}.")
        filters.setdefault(key, []).append(value)
    return Filters({key: tuple(dict.fromkeys(values)) for key, values in filters.items()})


def tail_count(tail: str) -> int:
    """Return the number of lines that `--tail` requests, or -1 for all. Raises InvalidArgument."""
    if tail != "all" and not (tail.isascii() and tail.isdigit() and len(tail) <= 9):
        raise InvalidArgument(f'invalid number of lines "{tail}"', remedy="Specify a number, or `all`.")
    return -1 if tail == "all" else int(tail)


def echo_prediction(effect: str, details: Iterable[str]) -> None:
    """Print a plan of cli/library for `--dry-run`."""
    click.echo("\n".join([escape_line(effect), *(f"  {escape_line(line)}" for line in details)]))
    click.echo("Nothing has been done.")


def echo_deleted(kind: str, lines: Sequence[str]) -> None:
    """Print what a prune has removed, if anything."""
    if lines:
        click.echo("\n".join([f"Deleted {kind}:", *lines, ""]))


def echo_stderr(text: str) -> None:
    """Print a status message to standard error, so that standard output has only the result."""
    click.echo(text, err=True)


def echo_warnings(warnings: Iterable[Problem | str]) -> None:
    for warning in warnings:
        echo_stderr(f"Warning: {escape_message(str(warning))}")


async def run_for_each(names: Sequence[str], action: Callable[[str], Awaitable[T]]) -> tuple[list[T], list[SwarmError]]:
    """Call `action` for each name in order, continuing after failures. Return the results and the failures."""
    results: list[T] = []
    failures: list[SwarmError] = []
    for name in names:
        try:
            results.append(await action(name))
        except SwarmError as error:
            failures.append(error)
    return results, failures


async def collect_failures(names: Sequence[str], action: Callable[[str], Awaitable[None]]) -> list[SwarmError]:
    """Like `run_for_each`, for actions without a result."""
    _, failures = await run_for_each(names, action)
    return failures


def run_for_names(
    connection: AbstractAsyncContextManager[Client],
    names: Sequence[str],
    action: Callable[[Client, str], Awaitable[None]],
) -> list[SwarmError]:
    """Connect, call `action` for each name in order, and return the failures."""
    return run_with(connection, lambda client: collect_failures(names, partial(action, client)))


def change_each(
    connection: AbstractAsyncContextManager[Client],
    names: Sequence[str],
    change: Callable[[Client, str], Awaitable[None]],
) -> None:
    """Call `change` for each name, and print the name if it succeeds. Raises the last failure."""

    async def change_and_echo(client: Client, name: str) -> None:
        await change(client, name)
        click.echo(name)

    echo_each_failure(run_for_names(connection, names, change_and_echo))


def echo_each_failure(failures: Sequence[SwarmError]) -> None:
    """Print all failures but the last, and raise the last one."""
    for error in failures[:-1]:
        echo_stderr(error_text(error))
    if failures:
        raise failures[-1]


def given_options() -> frozenset[str]:
    """Return the names of the running command's parameters that the user has passed."""
    context = click.get_current_context()
    defaults = (None, ParameterSource.DEFAULT)
    return frozenset(name for name in context.params if context.get_parameter_source(name) not in defaults)
