"""`pyswarm stack deploy` and `stack config`: the commands that read Compose files or manifests, apart from `plan`."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import TerminalProgress, background_wait, run_and_follow
from pyswarm.cli.commands.stacks.changes import echo_changes
from pyswarm.cli.commands.stacks.options import input_options, prune_option, resolve_image_option, secrets_option
from pyswarm.cli.commands.stacks.plan import echo_plan
from pyswarm.cli.compose import merged_text, tree_text
from pyswarm.cli.flags.service_options import registry_auth_option
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.library.stacks.compose_files import environment_with, parse_texts, relative_reader
from pyswarm.cli.library.stacks.deploy import submit_stack
from pyswarm.cli.library.stacks.inputs import TRANSLATED_HEADER, Inputs, parse_sources, read_sources
from pyswarm.cli.library.stacks.request import (
    StackRequest,
    read_request,
)
from pyswarm.cli.library.waits.lab_ports import check_lab_ports
from pyswarm.cli.library.waits.releases import follow_release
from pyswarm.cli.output import echo_document
from pyswarm.cli.settings import Settings


@click.command(
    cls=Command,
    help="Deploy or update a stack from Compose or Kubernetes files. Waits for it to converge.",
)
@input_options
@secrets_option
@prune_option
@resolve_image_option
@registry_auth_option
@click.option("--dry-run", is_flag=True, help="Show the plan, as `stack plan` does, and change nothing")
@wait_options("the services converge")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@click.argument("name", metavar="STACK")
@pass_settings
def deploy(
    settings: Settings,
    inputs: Inputs,
    on_change: str | None,
    prune: bool,
    resolve_image: str,
    with_registry_auth: bool,
    dry_run: bool,
    detach: bool,
    quiet: bool,
    name: str,
) -> None:
    request = read_request(inputs, name, on_change)
    if dry_run:
        echo_plan(settings, request, prune=prune, resolve=resolve_image)
        return

    run_and_follow(
        _deploy(
            settings,
            request,
            prune=prune,
            resolve=resolve_image,
            with_logins=with_registry_auth,
            detach=detach,
            quiet=quiet,
        ),
        status_command=f"pyswarm stack wait {name}",
    )


@click.command(cls=Command, help="Print the final Compose file, merged or translated.")
@input_options
@click.option(
    "--skip-interpolation", is_flag=True, help="Skip interpolation and validation, and output only the merged file"
)
@click.argument("name", metavar="[STACK]", default="stack")
def config(inputs: Inputs, skip_interpolation: bool, name: str) -> None:
    sources = read_sources(inputs)
    if sources.manifests:
        document = parse_sources(sources, inputs, name).document
        assert document is not None, "a parsed stack has its document"
        echo_document(TRANSLATED_HEADER + tree_text(document), end="")
        return
    environment = environment_with(inputs.env_files)  # only once: a file may be a pipe
    if not skip_interpolation:
        parse_texts(sources.texts, inputs.files, name, environment, has_env_files=bool(inputs.env_files))
    variables = None if skip_interpolation else environment
    echo_document(merged_text(sources.texts, environment=variables, read_text=relative_reader(inputs.files)), end="")


async def _deploy(
    settings: Settings,
    request: StackRequest,
    *,
    prune: bool,
    resolve: str,
    with_logins: bool,
    detach: bool,
    quiet: bool,
) -> None:
    async with connect(settings) as client:
        result = await submit_stack(settings, client, request, prune=prune, resolve=resolve, with_logins=with_logins)
        echo_changes(result.changes)
        if not detach:
            async with background_wait():
                await follow_release(client, request.name, result, TerminalProgress(quiet=quiet))
        await check_lab_ports(settings, client, [change.id for change in result.changes])
