"""`pyswarm stack plan`."""

import json

import click
from google.protobuf.json_format import MessageToDict

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.library.services.image_pinning import pin_stack_images, resolve_image_option
from pyswarm.cli.library.stacks.compose_files import (
    prune_option,
)
from pyswarm.cli.library.stacks.inputs import Inputs, input_options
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
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.services.stack_plan import plan_text
from pyswarm.proto.v1 import control_pb2 as pb


@click.command(
    cls=Command,
    help=(
        "Show what a deploy would do, and change nothing. Lists what it would create, update and stop, and where "
        "tasks would be placed."
    ),
)
@input_options
@secrets_option
@prune_option
@resolve_image_option
@click.option("--format", "format_", type=click.Choice(["", "json"]), default="", help="Print as JSON")
@click.argument("name", metavar="STACK")
@pass_settings
def plan(
    settings: Settings,
    inputs: Inputs,
    on_change: str | None,
    prune: bool,
    resolve_image: str,
    format_: str,
    name: str,
) -> None:
    echo_plan(settings, read_request(inputs, name, on_change), prune=prune, resolve=resolve_image, format_=format_)


def echo_plan(settings: Settings, request: StackRequest, *, prune: bool, resolve: str, format_: str = "") -> None:
    async def request_plan() -> pb.StackPlan:
        async with connect(settings) as client:
            rows = await client.services(stack=request.name)
            parsed = await adapt_to_cluster(client, request)
            services = await pin_stack_images(settings, client, parsed.services, rows, when=resolve, dry_run=True)
            services = without_implied_network_on_windows(services, parsed)
            policy = await policy_of(client, request)
            deploy = deploy_of(request, services, networks=parsed.networks, rows=rows, policy=policy, prune=prune)
            with explaining_refusals(request, policy):
                planned = await client.plan_deploy(deploy)
            planned.warnings[:] = dict.fromkeys([*planned.warnings, *await unmet_needs(client, services)])
            planned.warnings.extend(await unmet_fixed_addresses(client, services, parsed, rows))
            return planned

    echo_stack_plan(run(request_plan()), format_=format_)


def echo_stack_plan(stack_plan: pb.StackPlan, *, format_: str = "") -> None:
    echo_warnings(stack_plan.warnings)
    echo_warnings(f"a change by hand would be overwritten: {line}" for line in stack_plan.reverted_changes)
    if format_ == "json":
        click.echo(json.dumps(MessageToDict(stack_plan, preserving_proto_field_name=True), ensure_ascii=False))
    else:
        click.echo(plan_text(stack_plan))
