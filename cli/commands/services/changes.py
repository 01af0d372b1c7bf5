"""Update, scale or roll back a service: read, modify and write its spec, then wait for convergence."""

import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import click
from msgspec.structs import replace

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.following import follow_unless_detached, run_and_follow
from pyswarm.cli.commands.shared import echo_each_failure, echo_warnings, run_for_each
from pyswarm.cli.flags.privileges import inline_seccomp_profiles
from pyswarm.cli.flags.service_spec import changed_spec, scaled
from pyswarm.cli.flags.values import parse_preference, parse_scale
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.cli.input_files import read_text
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.services.registry_auth import logins_to_send
from pyswarm.cli.library.volumes.kept_warnings import warning_about_kept_files
from pyswarm.cli.library.waits.lab_ports import check_lab_ports
from pyswarm.cli.library.waits.services import prepare_goal
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_pinning import ALWAYS, NEVER, RELOADED
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.rules.node_support.platforms import has_same_images, with_platforms
from pyswarm.common.specs.constraint import preference_warnings
from pyswarm.common.specs.port_notices import default_access_notices
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.common.values.route_options import lost_protection
from pyswarm.common.values.routes import format_address, route_key
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import NO_OPTIONS
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import UpdateState

_EXCLUSIVE_FLAGS = ("rollback", "pause", "resume")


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
        if exclusive == "pause":
            run(_pause(settings, name, with_logins=with_registry_auth))
            return
        step = _roll_back if exclusive == "rollback" else _resume
        run_and_follow(
            step(settings, name, with_logins=with_registry_auth, detach=detach, quiet=quiet),
            status_command=f"pyswarm service ps {name}",
        )
        return
    only_scales = flags["replicas"] is not None and flags["image"] is None
    flags["security_opt"] = inline_seccomp_profiles(flags["security_opt"], read_text)
    echo_warnings(preference_warnings(map(parse_preference, flags["placement_pref_add"])))
    changes = {name: lambda row: changed_spec(row.service.spec, flags, os.environ, current_replicas=row.desired)}
    run_and_follow(
        _update(
            settings,
            changes,
            click.echo,
            resolve=resolve,
            with_logins=with_registry_auth,
            only_scales=only_scales,
            detach=detach,
            quiet=quiet,
        ),
        status_command=f"pyswarm service ps {name}",
    )


@click.command(cls=Command, help="Scale one or more replicated services.")
@wait_options("the service converges")
@click.argument("scales", metavar="SERVICE=REPLICAS...", nargs=-1, required=True)
@pass_settings
def scale(settings: Settings, detach: bool, scales: Sequence[str]) -> None:
    counts = parse_scale(scales)
    changes = {name: scale_to(count) for name, count in counts.items()}
    run_and_follow(
        _update(
            settings,
            changes,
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
    run_and_follow(_roll_back(settings, name, detach=detach, quiet=quiet), status_command=f"pyswarm service ps {name}")


def scale_to(count: int) -> Callable[[ServiceRow], ServiceSpec]:
    return lambda row: scaled(row.service.spec, count)


async def _update(
    settings: Settings,
    changes: dict[str, Callable[[ServiceRow], ServiceSpec]],
    on_written: Callable[[str], None],
    *,
    resolve: str = NEVER,
    with_logins: bool = False,
    only_scales: bool,
    detach: bool,
    quiet: bool,
) -> None:
    routed_services: set[str] = set()
    async with connect(settings) as client:

        async def write(name: str) -> Goal:
            goal, has_changed_routes = await update_with_retry(
                lambda: client.service_row(name),
                lambda current: submit_change(
                    settings, client, current, changes[name], resolve=resolve, with_logins=with_logins, detach=detach
                ),
            )
            on_written(name)
            if has_changed_routes:
                routed_services.add(goal.name)
            return replace(goal, accepts_paused_update=only_scales)

        goals, failures = await run_for_each(tuple(changes), write)
        try:
            await follow_unless_detached(client, goals, detach=detach, quiet=quiet, routed=routed_services)
            if not only_scales:
                await check_lab_ports(settings, client, [goal.service_id for goal in goals])
        except SwarmError as error:
            failures.append(error)
    echo_each_failure(failures)


async def submit_change(
    settings: Settings,
    client: ControlClient,
    row: ServiceRow,
    change: Callable[[ServiceRow], ServiceSpec],
    *,
    resolve: str,
    with_logins: bool,
    detach: bool,
) -> tuple[Goal, bool]:
    """Return the goal to wait for, and whether to wait for the proxy too."""
    service, spec = row.service, change(row)
    validate_service_spec(spec)
    logins = await logins_to_send(settings, [spec]) if with_logins else {}
    if resolve != NEVER:
        (spec,) = await pin_images(settings, client, [spec], deployed=[service.spec], when=resolve, logins=logins)
    elif not has_same_images(spec, service.spec):
        spec = with_platforms(spec, ())
    if replace(spec, labels=service.spec.labels) != service.spec:
        # The replica count and update order affect which tasks write a volume, but not a task's node requirements.
        echo_warnings(await unmet_needs(client, [spec], only_volumes=spec.task_template == service.spec.task_template))
    goal = await _goal(client, service, detach=detach)
    written = await client.update_service(service, spec, logins=logins)
    echo_warnings(default_warnings(stored=service.spec, requested=spec, written=written.spec))
    echo_warnings(default_access_notices(service, written))
    return goal, _has_changed_routes(service.spec, spec)


def _has_changed_routes(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Whether the service stays routed, with other routes or options. Removing a path hands it to a shorter one."""
    return bool(new.endpoint_spec.routes) and set(new.endpoint_spec.routes) != set(old.endpoint_spec.routes)


async def _goal(client: ControlClient, service: Service, *, detach: bool, is_rollback: bool = False) -> Goal:
    """Return the goal to wait for. With --detach the service's tasks are not listed: there may be 100,000."""
    if detach:
        return Goal(service.id, service.spec.name)
    return await prepare_goal(client, service.id, service.spec.name, is_rollback=is_rollback)


async def _roll_back(settings: Settings, name: str, *, with_logins: bool = False, detach: bool, quiet: bool) -> None:
    async with connect(settings) as client, AsyncExitStack() as afterwards:
        service = await client.service(name)
        if service.previous_spec is None:
            raise FailedPrecondition(
                f"service {service.spec.name} has no previous specification",
                remedy="A service can be rolled back only once after each update.",
            )
        goal = await _goal(client, service, detach=detach, is_rollback=True)
        logins = await logins_to_send(settings, [service.previous_spec]) if with_logins else {}
        echo_warnings(_opened_routes(service.spec, service.previous_spec))
        await afterwards.enter_async_context(warning_about_kept_files(client, () if detach else [service]))
        write = partial(client.update_service, spec=service.previous_spec, rollback=True, logins=logins)
        written = await update_with_retry(lambda: client.service(service.id), write, current=service)
        echo_warnings(
            default_warnings(stored=service.previous_spec, requested=service.previous_spec, written=written.spec)
        )
        if service.previous_spec.replicas_max == 0 and (replicas := service.spec.replicas_max):
            scale = f"`pyswarm service scale {service.spec.name}={replicas}` starts it again"
            echo_warnings([f"service {service.spec.name} stops, because its previous version has 0 replicas. {scale}."])
        click.echo(name)
        routed = [goal.name] if _has_changed_routes(service.spec, service.previous_spec) else []
        await follow_unless_detached(client, [goal], detach=detach, quiet=quiet, routed=routed)


def _opened_routes(current: ServiceSpec, previous: ServiceSpec) -> list[str]:
    restored = {route_key(route): route.options for route in previous.endpoint_spec.routes}
    return [
        f"the rollback removes the {' and '.join(keys)} of {format_address(route)}"
        for route in current.endpoint_spec.routes
        if restored and (keys := lost_protection(route.options, restored.get(route_key(route), NO_OPTIONS)))
    ]


async def _pause(settings: Settings, name: str, *, with_logins: bool) -> None:
    async with connect(settings) as client:
        service = await client.service(name)
        logins = await logins_to_send(settings, [service.spec]) if with_logins else {}
        await client.hold_update(service, resume=False, logins=logins)
        click.echo(name)


async def _resume(settings: Settings, name: str, *, with_logins: bool, detach: bool, quiet: bool) -> None:
    async with connect(settings) as client:
        service = await client.service(name)
        is_rollback = service.update_status.state is UpdateState.ROLLBACK_PAUSED
        goal = await _goal(client, service, detach=detach, is_rollback=is_rollback)
        logins = await logins_to_send(settings, [service.spec]) if with_logins else {}
        await client.hold_update(service, resume=True, logins=logins)
        click.echo(name)
        await follow_unless_detached(client, [goal], detach=detach, quiet=quiet)
