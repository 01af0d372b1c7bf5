"""Carry a change between public and private ports over to a service's existing revisions (pure).

Their tasks keep running. A port closes at once, also for tasks that an update has yet to replace, or never will. It
opens only for tasks that stay: the same update may bring the password that makes opening it safe.
"""

from msgspec.structs import replace

from pyswarm.common.specs.port_access import target_of
from pyswarm.manager.core.allocator.port_access import differ_only_in_privacy
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Revision, Service


def privacy_changes(snapshot: Snapshot, changed: Service, *, stored: Service) -> list[Update]:
    """Return the updates of revisions that belong into the write which replaces `stored` with `changed`."""
    if changed.ports == stored.ports:
        return []
    pairs = ((revision, _with_privacy(revision, changed)) for revision in snapshot.revisions_of_service(stored.id))
    return [Update(new) for old, new in pairs if new.ports != old.ports]


def _with_privacy(revision: Revision, service: Service) -> Revision:
    current = replace(revision, ports=service.ports)
    if differ_only_in_privacy(revision.ports, service.ports) and differs_only_in_placement(current, service):
        return current

    private = {target_of(port) for port in service.ports if port.is_private}
    ports = (
        replace(port, is_private=True) if target_of(port) in private and not port.host_ip else port
        for port in revision.ports
    )
    return replace(revision, ports=tuple(ports))
