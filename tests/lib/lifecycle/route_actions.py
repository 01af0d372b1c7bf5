"""Protect the shop's `/admin`, change that route's options, and rotate its password."""

from collections.abc import Callable

from lib.lifecycle.actions import Turn
from lib.lifecycle.admin_route import get_page, is_served
from lib.lifecycle.site import DOMAIN, STACK, USERS
from lib.lifecycle.terminal import Outcome, Violation
from lib.lifecycle.world import LifecycleWorld
from lib.routes.route_lab import CLIENT_ADDRESS

_OPTIONS = ({}, {"sticky": True}, {"compress": True, "timeout": "20s"}, {"allow": [CLIENT_ADDRESS]}, {"hsts": True})
_RELOAD_SECONDS = 30.0


def protect_route(turn: Turn) -> Outcome:
    """A deploy waits for the proxies, so the route must be closed as soon as the command has succeeded."""
    world = turn.world
    world.admin_route.options["basic_auth"] = USERS
    world.last_up = None
    outcome = world.deploy(turn.actor)
    if not outcome.has_succeeded and USERS in outcome.stderr:
        raise Violation(f"the route's secret was refused: {outcome.stderr.strip()}")
    if outcome.is_plain_success:
        world.admin_route.must_be_protected = True
        check_password(world)
    return outcome


def change_route_option(turn: Turn) -> Outcome:
    world, label = turn.world, str(turn.random.randrange(10**6))
    world.admin_route.options = {**turn.random.choice(_OPTIONS), "response_headers": {"X-Label": label}}

    def has_label() -> bool:
        response = get_page(world.route_client, world.admin_route.password)
        return response is not None and response.headers["X-Label"] == label

    if (outcome := protect_route(turn)).is_plain_success:
        _wait_until(world, has_label, "the route to send its new header")
    return outcome


def rotate_password(turn: Turn) -> Outcome:
    """The user rotates the secret, or deploys the changed file."""
    world, route = turn.world, turn.world.admin_route
    old_password = route.password
    route.change_password()
    if not route.must_be_protected or turn.random.random() < 0.5:
        outcome = protect_route(turn)
    else:
        world.last_up = None
        outcome = turn.attempt("secret", "rotate", "-q", f"{STACK}_{USERS}", str(route.users_file))

    def is_old_password_refused() -> bool:
        return not any(is_served(get_page(world.route_client, old_password)) for _ in range(4))

    if outcome.is_plain_success:
        check_password(world)
        _wait_until(world, is_old_password_refused, "the old password to be refused")
    return outcome


def check_password(world: LifecycleWorld, *, domain: str = DOMAIN) -> None:
    """Check that the current password opens the route, and that it is needed."""
    client, password = world.route_client, world.admin_route.password
    if is_served(get_page(client, domain=domain)):
        raise Violation(f"the protected route of {domain} answered without a password")
    _wait_until(world, lambda: is_served(get_page(client, password, domain=domain)), f"{domain} to accept its password")


def _wait_until(world: LifecycleWorld, condition: Callable[[], bool], description: str) -> None:
    try:
        world.cluster.until(condition, description, _RELOAD_SECONDS)
    except TimeoutError:
        raise Violation(f"waited {_RELOAD_SECONDS:.0f} s for {description}") from None
