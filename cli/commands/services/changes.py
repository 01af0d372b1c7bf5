"""`service update`, `scale`, `rollback` and `restart`: show a plan's warnings, apply it, and wait for convergence."""

import os
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import follow_unless_detached, run_and_follow
from pyswarm.cli.commands.shared import echo_each_failure, echo_warnings, run_for_each
from pyswarm.cli.flags.privileges import inline_seccomp_profiles
from pyswarm.cli.flags.service_spec import changed_spec
from pyswarm.cli.flags.values import parse_preference, parse_scale
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.services.changes import (
    ServiceChange,
    Submitted,
    plan_pause,
    plan_restart,
    plan_resume,
    plan_rollback,
    plan_scale,
    plan_update,
    with_own_logins,
)
from pyswarm.cli.library.volumes.kept_warnings import warning_about_kept_files
from pyswarm.cli.library.waits.lab_ports import check_lab_ports
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_pinning import ALWAYS, NEVER, RELOADED
from pyswarm.common.specs.constraint import preference_warnings
from pyswarm.proto.errors import InvalidArgument, SwarmError

_EXCLUSIVE_FLAGS = ("rollback", "pause", "resume")

_Planner = Callable[[ControlClient, str], Awaitable[ServiceChange]]


def update_service(
    settings: Settings, /, name: str, detach: bool, quiet: bool, with_registry_auth: bool, **flags: Any
) -> None:
    resolve = ALWAYS if flags["image"] is not None else RELOADED if flags["force"] else NEVER
    if flags.pop("no_resolve_image"):
        resolve = NEVER
    exclusive = next((key for key in _EXCLUSIVE_FLAGS if flags[key]), None)
    if exclusive is not None:
        others = [key for key, value in flags.items() if key != exclusive and value not in (None, (), False)]
        if others:
            raise InvalidArgument(
                f"--{exclusive} cannot be combined with --{others[0].replace('_', '-')}",
                remedy=f"Run --{exclusive} on its own, then make the other changes.",
            )
        plan = {"rollback": plan_rollback, "pause": plan_pause, "resume": plan_resume}[exclusive]
        _change_one(
            settings, name, plan, with_logins=with_registry_auth, detach=detach or exclusive == "pause", quiet=quiet
        )
        return
    only_scales = flags["replicas"] is not None and flags["image"] is None
    flags["security_opt"] = inline_seccomp_profiles(flags["security_opt"], read_text)
    echo_warnings(preference_warnings(map(parse_preference, flags["placement_pref_add"])))

    async def plan_from_flags(client: ControlClient, name: str) -> ServiceChange:
        row = await client.service_row(name)
        spec = changed_spec(row.spec, flags, os.environ, current_replicas=row.desired)
        return await plan_update(settings, client, row.service, spec, resolve=resolve, with_logins=with_registry_auth)

    run_and_follow(
        _update(settings, [name], plan_from_flags, click.echo, only_scales=only_scales, detach=detach, quiet=quiet),
        status_command=f"pyswarm service ps {name}",
    )


@click.command(cls=Command, help="Scale one or more replicated services.")
@wait_options("the service converges")
@click.argument("scales", metavar="SERVICE=REPLICAS...", nargs=-1, required=True)
@pass_settings
def scale(settings: Settings, detach: bool, scales: Sequence[str]) -> None:
    counts = parse_scale(scales)
    run_and_follow(
        _update(
            settings,
            list(counts),
            lambda client, name: plan_scale(client, name, counts[name]),
            lambda name: click.echo(f"{name} scaled to {counts[name]}"),
            only_scales=True,
            detach=detach,
            quiet=False,
        ),
        status_command=f"pyswarm service ps {' '.join(counts)}",
    )


@click.command(cls=Command, help="Revert a service to its previous configuration.")
@wait_options("the service converges")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@click.argument("name", metavar="SERVICE")
@pass_settings
def rollback(settings: Settings, detach: bool, quiet: bool, name: str) -> None:
    _change_one(settings, name, plan_rollback, detach=detach, quiet=quiet)


@click.command(
    cls=Command, help="Replace a service's tasks, or run a job again. Unlike `update --force`, it changes no spec."
)
@wait_options("the service converges")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output")
@click.argument("name", metavar="SERVICE")
@pass_settings
def restart(settings: Settings, detach: bool, quiet: bool, name: str) -> None:
    _change_one(settings, name, plan_restart, detach=detach, quiet=quiet)


async def _update(
    settings: Settings,
    names: Sequence[str],
    make_plan: _Planner,
    on_written: Callable[[str], None],
    *,
    only_scales: bool,
    detach: bool,
    quiet: bool,
) -> None:
    async with connect(settings) as client:

        async def write(name: str) -> Submitted:
            plan = await make_plan(client, name)
            echo_warnings(plan.warnings)
            submitted = await plan.submit(client, will_wait=not detach)
            on_written(name)
            return submitted

        written, failures = await run_for_each(names, write)
        goals = [replace(each.goal, accepts_paused_update=only_scales) for each in written]
        routed = {name for each in written for name in each.routed}
        try:
            await follow_unless_detached(client, goals, detach=detach, quiet=quiet, routed=routed)
            if not only_scales:
                await check_lab_ports(settings, client, [goal.service_id for goal in goals])
        except SwarmError as error:
            failures.append(error)
    echo_each_failure(failures)


def _change_one(
    settings: Settings, name: str, make_plan: _Planner, *, with_logins: bool = False, detach: bool, quiet: bool
) -> None:
    async def change() -> None:
        async with connect(settings) as client:
            plan = await make_plan(client, name)
            if with_logins:
                plan = await with_own_logins(settings, plan)
            echo_warnings(plan.warnings)

            awaits_rollback = make_plan is plan_rollback and not detach
            async with warning_about_kept_files(client, [plan.service] if awaits_rollback else ()):
                submitted = await plan.submit(client, will_wait=not detach)
                click.echo(name)
                await follow_unless_detached(
                    client, [submitted.goal], detach=detach, quiet=quiet, routed=submitted.routed
                )

    run_and_follow(change(), status_command=f"pyswarm service ps {name}")
