"""`pyswarm secret …` and `pyswarm config …`: the same commands for two kinds of object."""

import sys
from collections.abc import Awaitable, Callable, Sequence

import click

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.run import query_with, run_with
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.confirmation import InScript, confirm, force_or_yes_option
from pyswarm.cli.commands.shared import (
    change_each,
    echo_each_failure,
    echo_list,
    echo_objects,
    echo_stderr,
    filter_option,
    format_option,
    object_format_option,
    parse_filters,
    quiet_option,
    run_for_each,
)
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.input_files import read_bytes
from pyswarm.cli.lazy_group import Lazy
from pyswarm.cli.output import echo_document
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.proxy_objects import is_proxy_payload
from pyswarm.cli.view.services.secrets_and_configs import (
    CONFIG_COLUMNS,
    SECRET_COLUMNS,
    Payload,
    filter_payloads,
    payload_pretty,
    payload_row,
)
from pyswarm.cli.view.table import Column
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.cluster.list_filters import PAYLOAD_FILTERS
from pyswarm.common.docker_api.cluster.payload_json import payload_json
from pyswarm.common.validation.secrets_configs import BYTES_MAX, validate_payload
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec

Find = Callable[[ControlClient, Sequence[str]], Awaitable[Sequence[Payload]]]
Create = Callable[[ControlClient, str, dict[str, str], bytes, str], Awaitable[Payload]]
Remove = Callable[[ControlClient, str], Awaitable[None]]


async def _create_secret(client: ControlClient, name: str, labels: dict[str, str], data: bytes, driver: str) -> Payload:
    spec = SecretSpec(name, labels, data, driver)
    validate_payload(spec)
    return await client.create_secret(spec)


async def _create_config(client: ControlClient, name: str, labels: dict[str, str], data: bytes, driver: str) -> Payload:
    spec = ConfigSpec(name, labels, data, driver)
    validate_payload(spec)
    return await client.create_config(spec)


def _group(kind: str, columns: Sequence[Column], find: Find, make: Create, remove: Remove) -> click.Group:
    summary = f"Create a new version of a {kind}, and update its services."
    group = CommandGroup(kind, lazy={"rotate": Lazy(f".payload_rotation:{kind}", summary)}, help=f"Manage {kind}s.")

    @group.command(help=f"Create a {kind} from a file, or from standard input (`-`).")
    @click.option("-l", "--label", "labels", multiple=True, metavar="NAME=VALUE", help=f"Labels of the {kind}")
    @click.option(
        "--template-driver",
        default="",
        metavar="golang",
        help="Template driver: expand the content as a template for each task",
    )
    @click.argument("name")
    @click.argument("file", metavar="FILE|-")
    @pass_settings
    def create(settings: Settings, labels: Sequence[str], template_driver: str, name: str, file: str) -> None:
        parsed = parse_labels(labels)
        data = read_bytes(file, max_bytes=BYTES_MAX[kind])

        click.echo(run_with(connect(settings), lambda client: make(client, name, parsed, data, template_driver)).id)

    @group.command("ls", help=f"List {kind}s.")
    @click.option(
        "-a", "--all", "everything", is_flag=True, help=f"Show the proxy's {kind}s, which the table on a terminal hides"
    )
    @filter_option
    @format_option
    @quiet_option
    @pass_settings
    def list_all(settings: Settings, everything: bool, filters: Sequence[str], format_: str, quiet: bool) -> None:
        criteria = parse_filters(filters, PAYLOAD_FILTERS)

        now = SYSTEM_CLOCK.now()
        payloads = filter_payloads(query_with(connect(settings), lambda client: find(client, ())), criteria)
        is_complete = everything or filters or format_ or quiet or not sys.stdout.isatty()
        rows = [payload_row(p, now=now) for p in payloads if is_complete or not is_proxy_payload(p.id, p.spec.name)]
        echo_list(rows, columns, format_=format_, quiet=quiet)
        if hidden_count := len(payloads) - len(rows):
            echo_stderr(f"Hidden: {hidden_count:,} that the proxy manages for routes. --all shows every {kind}.")

    caveat = " Their content is never shown." if kind == "secret" else ""

    @group.command(help=f"Display detailed information on one or more {kind}s.{caveat}")
    @click.option("--pretty", is_flag=True, help="Print the information in a human friendly format")
    @object_format_option
    @click.argument("names", metavar=f"{kind.upper()}...", nargs=-1, required=True)
    @pass_settings
    def inspect(settings: Settings, pretty: bool, format_: str, names: Sequence[str]) -> None:
        groups, failures = query_with(
            connect(settings), lambda client: run_for_each(names, lambda name: find(client, [name]))
        )
        payloads = [payload for group in groups for payload in group]
        if pretty:
            echo_document("\n\n".join(payload_pretty(payload) for payload in payloads))
        else:
            echo_objects([payload_json(payload) for payload in payloads], format_)
        echo_each_failure(failures)

    @group.command("rm", help=f"Remove one or more {kind}s.")
    @click.argument("names", metavar=f"{kind.upper()}...", nargs=-1, required=True)
    @pass_settings
    def remove_each(settings: Settings, names: Sequence[str]) -> None:
        change_each(connect(settings), names, remove)

    @group.command(help="Remove old versions that no service, rollback or task needs.")
    @click.option("-a", "--all", "everything", is_flag=True, help=f"Remove all unused {kind}s, not just old versions")
    @force_or_yes_option
    @pass_settings
    def prune(settings: Settings, everything: bool, yes: bool) -> None:
        if everything and not yes:
            settings.announce_context()
            confirm(f"This will remove every {kind} that no service uses.", yes=yes, in_script=InScript.READ_ANSWER)

        for name in run_with(connect(settings), lambda client: client.prune_payloads(kind, everything=everything)):
            click.echo(name)

    return group


secret = _group("secret", SECRET_COLUMNS, ControlClient.secrets, _create_secret, ControlClient.remove_secret)
config = _group("config", CONFIG_COLUMNS, ControlClient.configs, _create_config, ControlClient.remove_config)
