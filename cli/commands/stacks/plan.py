"""`pyswarm stack plan` and `pyswarm stack rollback`."""

import json

import click
from google.protobuf.json_format import MessageToDict

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.first_merges import first_merges_of, undoing_first_merges
from pyswarm.cli.commands.following import follow_unless_detached, run_and_follow
from pyswarm.cli.commands.kept_warnings import warning_about_kept_files
from pyswarm.cli.commands.services.image_pinning import pin_stack_images, resolve_image_option
from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.commands.stacks.compose_files import (
    echo_changes,
    prune_option,
)
from pyswarm.cli.commands.stacks.inputs import Inputs, input_options
from pyswarm.cli.commands.stacks.networks import unmet_fixed_addresses, without_implied_network_on_windows
from pyswarm.cli.commands.stacks.request import (
    StackRequest,
    adapt_to_cluster,
    deploy_of,
    explaining_refusals,
    policy_of,
    read_request,
    secrets_option,
)
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.progress.follow import prepare_goal
from pyswarm.cli.settings import Settings, pass_settings
from pyswarm.cli.view.services.stack_plan import plan_text
from pyswarm.common.rules.convergence.model import Goal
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

    stack_plan = run(request_plan())
    echo_warnings(stack_plan.warnings)
    if format_ == "json":
        click.echo(json.dumps(MessageToDict(stack_plan, preserving_proto_field_name=True), ensure_ascii=False))
    else:
        click.echo(plan_text(stack_plan))


@click.command(cls=Command, help="Revert a stack to its state before the last deploy. Waits for it to converge.")
@wait_options("the services converge")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@click.argument("name", metavar="STACK")
@pass_settings
def rollback(settings: Settings, detach: bool, quiet: bool, name: str) -> None:
    run_and_follow(_rollback(settings, name, detach=detach, quiet=quiet), status_command=f"pyswarm stack ps {name}")


async def _rollback(settings: Settings, name: str, *, detach: bool, quiet: bool) -> None:
    async with connect(settings) as client:
        current = [row.service for row in await client.services(stack=name)]
        ids = {service.spec.name: service.id for service in current}
        goals_by_name = {} if detach else {n: await prepare_goal(client, i, n) for n, i in ids.items()}
        async with warning_about_kept_files(client, () if detach else current):
            async with undoing_first_merges(client, name, first_merges_of(current)):
                changes = await client.rollback_stack(name, warn=echo_warnings)
            echo_changes(changes)
            services = [c for c in changes if c.kind == "service" and c.action != "removed"]
            goals = [goals_by_name.get(c.name, Goal(c.id, c.name)) for c in services]
            rows = () if detach else await client.services(stack=name)
            routed = {row.service.spec.name for row in rows if row.service.spec.endpoint_spec.routes}
            await follow_unless_detached(client, goals, detach=detach, quiet=quiet, stack=name, routed=routed)
