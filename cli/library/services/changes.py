"""Plan and make changes to one service: a new spec, a scale, a restart, a rollback, and holding an update."""

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import ControlClient
from pyswarm.cli.client.nodes.requirements import unmet_needs
from pyswarm.cli.library.optimistic_update import update_with_retry
from pyswarm.cli.library.plans import Plan
from pyswarm.cli.library.services.image_pinning import pin_images
from pyswarm.cli.library.services.registry_auth import logins_to_send
from pyswarm.cli.library.waits.services import prepare_goal
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.image_pinning import NEVER
from pyswarm.common.rules.convergence.model import Goal
from pyswarm.common.rules.node_support.platforms import has_same_images, with_platforms
from pyswarm.common.specs.autoscale import scaled
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.port_notices import default_access_notices
from pyswarm.common.specs.quotas import default_warnings
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.common.values.route_options import lost_protection
from pyswarm.common.values.routes import format_address, route_key
from pyswarm.proto.errors import FailedPrecondition, Problem
from pyswarm.proto.model.logins import Login
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import NO_OPTIONS
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import UpdateState

_DIFFERENCES_MAX: Final = 100


class Submitted(Struct, frozen=True):
    """What to wait for. `routed` has the service's name if the proxy must load other routes."""

    goal: Goal
    routed: tuple[str, ...] = ()


class ServiceChange(Plan, frozen=True, kw_only=True):
    """`service` is as it was read, and `spec` is what it will run. `logins` are stored with it."""

    service: Service
    spec: ServiceSpec
    logins: Mapping[str, Login] = {}

    async def apply(self, client: ControlClient) -> Submitted:
        return await self.submit(client, will_wait=False)

    @abstractmethod
    async def submit(self, client: ControlClient, *, will_wait: bool) -> Submitted:
        """Like `apply`. Only if the caller `will_wait` are the service's tasks listed: there may be 100,000."""

    async def _goal(self, client: ControlClient, *, will_wait: bool, is_rollback: bool = False) -> Goal:
        if not will_wait:
            return Goal(self.service.id, self.service.spec.name)
        return await prepare_goal(client, self.service.id, self.service.spec.name, is_rollback=is_rollback)

    async def _write(self, client: ControlClient, write: Callable[[Service], Awaitable[Goal]]) -> Submitted:
        """A plan for a new spec stays valid while the managers only change the service's status."""
        goal = await update_with_retry(lambda: client.service(self.service.id), write, current=self.service)
        return Submitted(goal, (goal.name,) if _has_changed_routes(self.service.spec, self.spec) else ())


async def plan_update(
    settings: Settings, client: ControlClient, service: Service, spec: ServiceSpec, *, resolve: str, with_logins: bool
) -> ServiceChange:
    """`resolve` says when tags are looked up again, as for `pin_images`."""
    validate_service_spec(spec)
    logins = await logins_to_send(settings, [spec]) if with_logins else {}
    if resolve != NEVER:
        (spec,) = await pin_images(settings, client, [spec], deployed=[service.spec], when=resolve, logins=logins)
    elif not has_same_images(spec, service.spec):
        spec = with_platforms(spec, ())

    return _Update(
        effect="Tasks that differ from the new spec are replaced.",
        warnings=await _unmet_needs(client, service.spec, spec),
        version=service.version,
        service=service,
        spec=spec,
        logins=logins,
    )


async def plan_scale(client: ControlClient, name: str, replicas: int) -> ServiceChange:
    service = await client.service(name)
    spec = scaled(service.spec, replicas)
    validate_service_spec(spec)
    return _Update(
        effect=f"Tasks are started or stopped until {replicas} {'runs' if replicas == 1 else 'run'}.",
        warnings=await _unmet_needs(client, service.spec, spec),
        version=service.version,
        service=service,
        spec=spec,
    )


async def plan_restart(client: ControlClient, name: str) -> ServiceChange:
    service = await client.service(name)
    effect = "The job runs again." if service.spec.mode.is_job else "All tasks are replaced, as in a rolling update."
    return _Restart(effect=effect, version=service.version, service=service, spec=service.spec)


async def plan_rollback(client: ControlClient, name: str) -> ServiceChange:
    service = await client.service(name)
    previous = service.previous_spec
    if previous is None:
        raise FailedPrecondition(
            f"service {service.spec.name} has no previous specification",
            remedy="A service can be rolled back only once after each update.",
        )
    return _Rollback(
        effect="The previous spec is restored, and tasks that differ are replaced.",
        details=_difference_lines(service.spec, previous),
        warnings=tuple(_rollback_warnings(service.spec, previous)),
        version=service.version,
        service=service,
        spec=previous,
    )


async def plan_pause(client: ControlClient, name: str) -> ServiceChange:
    service = await client.service(name)
    effect = "No more tasks are replaced until the update is resumed."
    return _Hold(effect=effect, version=service.version, service=service, spec=service.spec, resumes=False)


async def plan_resume(client: ControlClient, name: str) -> ServiceChange:
    service = await client.service(name)
    effect = "The remaining tasks are replaced."
    return _Hold(effect=effect, version=service.version, service=service, spec=service.spec, resumes=True)


async def with_own_logins(settings: Settings, plan: ServiceChange) -> ServiceChange:
    """Add the user's logins for the planned images, as `--with-registry-auth` does."""
    return replace(plan, logins=await logins_to_send(settings, [plan.spec]))


class _Update(ServiceChange, frozen=True, kw_only=True):
    async def submit(self, client: ControlClient, *, will_wait: bool) -> Submitted:
        async def write(current: Service) -> Goal:
            goal = await self._goal(client, will_wait=will_wait)
            written = await client.update_service(current, self.spec, logins=self.logins)
            notices.warn_each(default_warnings(stored=current.spec, requested=self.spec, written=written.spec))
            notices.warn_each(default_access_notices(current, written))
            return goal

        return await self._write(client, write)


class _Rollback(ServiceChange, frozen=True, kw_only=True):
    async def submit(self, client: ControlClient, *, will_wait: bool) -> Submitted:
        goal = await self._goal(client, will_wait=will_wait, is_rollback=True)

        async def write(current: Service) -> Goal:
            written = await client.update_service(current, self.spec, rollback=True, logins=self.logins)
            notices.warn_each(default_warnings(stored=self.spec, requested=self.spec, written=written.spec))
            return goal

        return await self._write(client, write)


class _Restart(ServiceChange, frozen=True, kw_only=True):
    async def submit(self, client: ControlClient, *, will_wait: bool) -> Submitted:
        # No retry: the change that got in between may be the same restart, which leaves the spec as it is.
        goal = await self._goal(client, will_wait=will_wait)
        written = await client.restart_service(self.service)
        notices.warn_each(default_warnings(stored=self.spec, requested=self.spec, written=written.spec))
        return Submitted(goal)


class _Hold(ServiceChange, frozen=True, kw_only=True):
    resumes: bool

    async def submit(self, client: ControlClient, *, will_wait: bool) -> Submitted:
        is_rollback = self.service.update_status.state is UpdateState.ROLLBACK_PAUSED
        goal = await self._goal(client, will_wait=will_wait, is_rollback=is_rollback)
        await client.hold_update(self.service, resume=self.resumes, logins=self.logins)
        return Submitted(goal)


async def _unmet_needs(client: ControlClient, old: ServiceSpec, new: ServiceSpec) -> tuple[Problem, ...]:
    if replace(new, labels=old.labels) == old:
        return ()
    # The replica count and update order affect which tasks write a volume, but not a task's node requirements.
    return tuple(map(Problem, await unmet_needs(client, [new], only_volumes=new.task_template == old.task_template)))


def _has_changed_routes(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Whether the service stays routed, with other routes or options. Removing a path hands it to a shorter one."""
    return bool(new.endpoint_spec.routes) and set(new.endpoint_spec.routes) != set(old.endpoint_spec.routes)


def _difference_lines(current: ServiceSpec, previous: ServiceSpec) -> tuple[str, ...]:
    """Return the lines that `stack plan` would print. They omit secret values."""
    lines = differences(current, previous)
    if not lines:
        return ("The previous spec is the same as the current one.",)

    shown = [line.removeprefix("task_template.").removeprefix("container_spec.") for line in lines[:_DIFFERENCES_MAX]]
    if len(lines) > len(shown):
        shown.append(f"and {len(lines) - len(shown):,} more")
    return tuple(shown)


def _rollback_warnings(current: ServiceSpec, previous: ServiceSpec) -> Iterator[Problem]:
    restored = {route_key(route): route.options for route in previous.endpoint_spec.routes}
    for route in current.endpoint_spec.routes:
        if restored and (keys := lost_protection(route.options, restored.get(route_key(route), NO_OPTIONS))):
            yield Problem(f"the rollback removes the {' and '.join(keys)} of {format_address(route)}")

    if previous.replicas_max == 0 and current.replicas_max:
        yield Problem(
            f"service {current.name} stops, because its previous version has 0 replicas",
            f"`pyswarm service scale {current.name}={current.replicas_max}` starts it again.",
        )
