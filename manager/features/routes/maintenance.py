"""Begin and end a stack's maintenance, during which the proxy answers its routes with a page (pure).

The state is in the stack's record and not in a spec, so deploys and rollbacks leave it alone.
"""

import html
from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from pyswarm.common.rules.releases import describe_maintenance
from pyswarm.manager.core.references.proxy_network import routed_services
from pyswarm.manager.core.releases.history import require_stack, write_stack
from pyswarm.manager.features.routes.checks import check_option_size
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.manager.store.changes import Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Problem
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.routes import MAINTENANCE_PAGE_BYTES_MAX, Maintenance

MESSAGE_CHARACTERS_MAX: Final = 2000

_DEFAULT_MESSAGE: Final = "Please try again later."
_PAGE: Final = """\
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>Down for maintenance</title>
<body style="font-family: system-ui, sans-serif; max-width: 36em; margin: 20vh auto; padding: 0 1em">
<h1>Down for maintenance</h1>
<p style="white-space: pre-line">{message}</p>
</body>
</html>
"""


def page_of(*, page: str | None, message: str) -> str:
    """Return the user's page, or the standard one with the message as text. Raises InvalidArgument."""
    if page is None:
        if len(message) > MESSAGE_CHARACTERS_MAX:
            raise InvalidArgument(
                f"the maintenance message has more than {MESSAGE_CHARACTERS_MAX:,} characters",
                remedy="Shorten it, or give a whole page instead.",
            )
        return _PAGE.format(message=html.escape(message or _DEFAULT_MESSAGE))

    if message:
        raise InvalidArgument("a maintenance page cannot be combined with a message", remedy="Write it into the page.")
    if not page.strip():
        raise InvalidArgument("the maintenance page is empty", remedy="Leave it out to get the standard page.")
    if (size := len(page.encode())) > MAINTENANCE_PAGE_BYTES_MAX:
        raise InvalidArgument(
            f"the maintenance page has {size:,} bytes, and the limit is {MAINTENANCE_PAGE_BYTES_MAX:,}",
            remedy="Load its pictures and fonts from another site.",
        )
    return page


def start_maintenance(snapshot: Snapshot, name: str, maintenance: Maintenance) -> Plan:
    """If the stack is in maintenance already, only its page changes."""
    stack = require_stack(snapshot, name)
    if not forwarded_services(snapshot, name):
        raise FailedPrecondition(
            f"stack {name} has no route to a service, so the proxy cannot show a maintenance page for it",
            remedy=f"To take its published ports out of service, run `pyswarm compose -p {name} stop`.",
        )
    if stack.maintenance is not None:
        maintenance = replace(stack.maintenance, page=maintenance.page)

    changes = tuple(write_stack(snapshot, replace(stack, maintenance=maintenance)))
    after = snapshot.with_changes(changes, version=snapshot.version + 1)
    check_option_size(after, all_routes(after), has_new_routes=True)
    return Plan(changes, why=f"the maintenance of stack {name} began")


def end_maintenance(snapshot: Snapshot, name: str) -> Plan:
    stack = require_stack(snapshot, name)
    if stack.maintenance is None:
        return Plan()
    ended = replace(stack, maintenance=None)
    change = Delete("stack", name, stack.version) if ended.is_blank else Update(ended)
    return Plan((change,), why=f"the maintenance of stack {name} ended")


def forwarded_services(snapshot: Snapshot, stack: str) -> list[Service]:
    """Return the stack's services to which the proxy forwards requests. Redirects go on during maintenance."""
    services = (service for service in routed_services(snapshot) if service.stack == stack)
    return [each for each in services if not all(route.options.redirect for route in each.spec.endpoint_spec.routes)]


def open_port_warnings(snapshot: Snapshot, stack: str) -> Iterator[str]:
    """Warn of the published ports through which clients still reach what a route leads to."""
    for service in sorted(forwarded_services(snapshot, stack), key=lambda service: service.spec.name):
        targets = {route.target_port for route in service.spec.endpoint_spec.routes}
        for port in service.ports:
            if port.target_port in targets and port.published_port:
                yield f"service {service.spec.name} still answers on its published port {port.published_port}"


def maintenance_notice(snapshot: Snapshot, name: str) -> Problem | None:
    """Return a reminder if the stack is in maintenance."""
    stack = snapshot.stack(name)
    if stack is None or stack.maintenance is None:
        return None
    remedy = f"To end the maintenance, run `pyswarm stack maintenance off {name}`."
    return Problem(describe_maintenance(name, stack.maintenance), remedy)
