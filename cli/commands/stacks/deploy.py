"""`pyswarm stack deploy` and `stack config`: the commands that read Compose files or manifests, apart from `plan`."""

from collections.abc import Sequence

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import run_and_follow
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.commands.stacks.plan import echo_plan
from pyswarm.cli.compose import merged_text, tree_text
from pyswarm.cli.flags.service_options import registry_auth_option
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.library.projects.git_commit import commit_of
from pyswarm.cli.library.services.image_pinning import pin_stack_images, resolve_image_option
from pyswarm.cli.library.services.registry_auth import logins_to_send
from pyswarm.cli.library.stacks.compose_files import (
    echo_changes,
    environment_with,
    parse_texts,
    prune_option,
    relative_reader,
)
from pyswarm.cli.library.stacks.inputs import TRANSLATED_HEADER, Inputs, input_options, parse_sources, read_sources
from pyswarm.cli.library.stacks.networks import unmet_fixed_addresses, without_implied_network_on_windows
from pyswarm.cli.library.stacks.request import (
    StackRequest,
    adapt_to_cluster,
    deploy_of,
    explaining_refusals,
    policy_of,
    read_request,
    secrets_option,
)
from pyswarm.cli.library.waits.lab_ports import check_lab_ports
from pyswarm.cli.library.waits.releases import follow_release
from pyswarm.cli.output import echo_document
from pyswarm.cli.records import ServiceRow, StackResult
from pyswarm.cli.settings import Settings
from pyswarm.common.specs.port_access import usual_program
from pyswarm.common.specs.port_notices import default_access_notices
from pyswarm.proto.model.releases import ReleaseOptions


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


@click.command(cls=Command, help="Print the final Compose file: merged, interpolated or translated.")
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
            await follow_release(client, request.name, result, quiet=quiet)
        await check_lab_ports(settings, client, [change.id for change in result.changes])


async def submit_stack(
    settings: Settings,
    client: ControlClient,
    request: StackRequest,
    *,
    prune: bool,
    resolve: str,
    with_logins: bool,
) -> StackResult:
    """Submit the release, and print the warnings about it."""
    name = request.name
    rows = await client.services(stack=name)
    parsed = await adapt_to_cluster(client, request)
    logins = await logins_to_send(settings, parsed.services) if with_logins else {}
    services = await pin_stack_images(settings, client, parsed.services, rows, when=resolve, logins=logins)
    services = without_implied_network_on_windows(services, parsed)
    unmet = await unmet_needs(client, services)
    echo_warnings(unmet)
    echo_warnings(await unmet_fixed_addresses(client, services, parsed, rows))
    policy = await policy_of(client, request)
    stack_deploy = deploy_of(request, services, networks=parsed.networks, rows=rows, policy=policy, prune=prune)
    commit = commit_of(request.directory) if request.directory else ""
    options = ReleaseOptions(commit=commit, tolerates_crashes=request.is_from_manifests)
    with explaining_refusals(request, policy):
        result = await client.releases.submit(replace(stack_deploy, logins=logins, options=options))
    echo_warnings(warning for warning in result.warnings if warning not in unmet)
    if any(usual_program(port) for spec in services for port in spec.endpoint_spec.ports):
        echo_warnings(_port_notices(before=rows, after=await client.services(stack=name)))
    return result


def _port_notices(*, before: Sequence[ServiceRow], after: Sequence[ServiceRow]) -> list[str]:
    """Unlike `up`, this command shows no plan that would name the ports which it keeps private."""
    stored = {row.service.id: row.service for row in before}
    return [text for row in after for text in default_access_notices(stored.get(row.service.id), row.service)]
