"""`pyswarm restart`, `rename`, `port` and `container update`: change a container, or list its ports."""

from collections.abc import Sequence
from typing import Any, Final

import click

from pyswarm.cli.client.local.standalone import connect_standalone
from pyswarm.cli.client.run import run
from pyswarm.cli.client.tasks.containers import connect_containers
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.containers.lifecycle import stop_options
from pyswarm.cli.commands.shared import collect_failures, echo_each_failure
from pyswarm.cli.flags.option_table import with_options
from pyswarm.cli.flags.run.options import LIMITS
from pyswarm.cli.flags.run.spec import update_body
from pyswarm.cli.library.containers.standalone import standalone_id, wait_for_lab_ports
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.containers.container_rows import published_ports
from pyswarm.common.docker_api.container_body.limits import restart_of, tuning_of, updated_limits
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.values.container_name import is_standalone_config
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.resources import PIDS_MAX, Resources

_TASK_UPDATABLE_FIELDS: Final = {"NanoCpus", "Memory", "PidsLimit"}
"""The fields that can be updated directly on a task's container. Its service controls the rest."""


@click.command(cls=Command, help="Restart one or more containers.")
@stop_options
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def restart(settings: Settings, seconds: int | None, signal: str, names: Sequence[str]) -> None:
    async def restart_and_echo(name: str) -> None:
        container_id = await standalone_id(settings, name, "`pyswarm service update --force SERVICE`")
        async with connect_standalone(settings) as standalone:
            await standalone.restart(container_id, seconds, signal)
            await wait_for_lab_ports(settings, standalone, container_id)
        click.echo(name)

    echo_each_failure(run(collect_failures(names, restart_and_echo)))


@click.command(cls=Command, help="Rename a container.")
@click.argument("name", metavar="CONTAINER")
@click.argument("new_name", metavar="NEW_NAME")
@pass_settings
def rename(settings: Settings, name: str, new_name: str) -> None:
    async def rename_container() -> None:
        container_id = await standalone_id(settings, name, "a service with a different name")
        async with connect_standalone(settings) as standalone:
            await standalone.rename(container_id, new_name)

    run(rename_container())


@click.command(cls=Command, help="List port mappings or a specific mapping for the container.")
@click.argument("name", metavar="CONTAINER")
@click.argument("private_port", metavar="[PORT[/PROTOCOL]]", default="")
@pass_settings
def port(settings: Settings, name: str, private_port: str) -> None:
    async def find() -> list[tuple[str, str]]:
        async with connect_containers(settings) as client, connect_standalone(settings) as standalone:
            container_id, records = await client.find(name), await standalone.records()
        matching = [record for record in (*records.containers, *records.tasks) if record.id == container_id]
        return [mapping for record in matching for mapping in published_ports(record)]

    ports = run(find())
    key = private_port if "/" in private_port else f"{private_port}/tcp"
    if not private_port:
        lines = [f"{private} -> {public}" for private, public in ports]
    elif not (lines := [public for private, public in ports if private == key]):
        raise NotFound(
            f"no public port '{key}' published for {name}",
            remedy=f"Run `pyswarm port {name}` to list its published ports.",
        )
    for line in lines:
        click.echo(line)


@click.command(
    cls=Command,
    help=(
        "Update the resource limits or restart policy of containers. They need not be running. For a task's "
        "container, 0 removes a limit."
    ),
)
@with_options(LIMITS)
@click.argument("names", metavar="CONTAINER...", nargs=-1, required=True)
@pass_settings
def update(settings: Settings, /, names: Sequence[str], **flags: Any) -> None:
    body = update_body(flags)
    if not body:
        raise InvalidArgument(
            "no settings to update were specified", remedy="Specify a flag such as --cpus, --memory or --pids-limit."
        )
    if not -1 <= body.get("PidsLimit", 0) <= PIDS_MAX:
        raise click.BadParameter(f"must be between -1 and {PIDS_MAX}", param_hint="--pids-limit")
    fields = JsonObject(body)

    async def update_and_echo(name: str) -> None:
        async with connect_containers(settings) as client:
            container = await client.get(name)
            if is_standalone_config(container.config):
                limits = updated_limits(fields, from_message(container.limits, Resources))
                async with connect_standalone(settings) as standalone:
                    await standalone.update(container.id, limits, tuning_of(fields), restart_of(fields))
            elif body.keys() - _TASK_UPDATABLE_FIELDS:
                raise FailedPrecondition(
                    f"{name} is a task's container: only --cpus, --memory and --pids-limit can be changed",
                    remedy="Use `pyswarm service update` to change other settings.",
                )
            else:
                pids = max(0, body["PidsLimit"]) if "PidsLimit" in body else None
                await client.update(
                    container.id, nano_cpus=body.get("NanoCpus"), memory_bytes=body.get("Memory"), pids=pids
                )
        click.echo(name)

    echo_each_failure(run(collect_failures(names, update_and_echo)))
