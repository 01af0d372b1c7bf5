"""Plan the writes of notification destinations (pure). URLs are validated in manager/features/alerts/delivery.py."""

from typing import Final

from msgspec.structs import replace

from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX, NAME_REMEDY, is_object_name
from pyswarm.manager.store.changes import Create, Delete, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.notifications import SEVERITIES, Destination

DESTINATIONS_MAX: Final = 10
"""Each delivery is a process of about 55 MB on the leader, and all destinations are served at once."""


def add_destination(snapshot: Snapshot, destination: Destination) -> Plan:
    name = destination.id
    if len(name) > NAME_CHARACTERS_MAX or not is_object_name(name):
        # The name is not repeated, because it may be a URL in the wrong position.
        raise InvalidArgument("invalid destination name", remedy=NAME_REMEDY)
    if destination.minimum_severity not in ("", *SEVERITIES):
        raise InvalidArgument("invalid minimum severity", remedy=f"Use {' or '.join(SEVERITIES)}.")
    if destination.is_heartbeat and destination.minimum_severity:
        raise InvalidArgument("a heartbeat has no severity", remedy="Leave out --min-severity.")
    for other in snapshot.all(Destination):
        if other.id == name:
            raise AlreadyExists(
                f"destination {name} already exists",
                remedy=f"Choose another name, or remove it first: `pyswarm notify rm {name}`.",
            )
        if other.url == destination.url:
            raise AlreadyExists(f"destination {other.id} has the same URL", remedy="Use it, or give another URL.")
    if snapshot.count("destination") >= DESTINATIONS_MAX:
        raise FailedPrecondition(
            f"a cluster can have at most {DESTINATIONS_MAX} destinations",
            remedy="Remove one with `pyswarm notify rm NAME`. One mail URL can have several recipients.",
        )
    return Plan((Create(destination),), why=f"destination {name} was added")


def remove_destination(snapshot: Snapshot, name: str) -> Plan:
    destination = destination_named(snapshot, name)
    return Plan((Delete("destination", name, destination.version),), why=f"destination {name} was removed")


def pause_destinations(snapshot: Snapshot, *, now: float) -> Plan:
    """Pause a restored cluster's destinations. The heartbeats of a rehearsal would hide an outage of the original."""
    changes = []
    for destination in snapshot.all(Destination):
        error = "paused, because the cluster was restored from a backup"
        remedy = f"Unless the original cluster still runs, run `pyswarm notify resume {destination.id}`."
        changes.append(Update(replace(destination, is_paused=True, attempted_at=now, error=error, remedy=remedy)))
    return Plan(tuple(changes), why="the cluster was restored")


def resume_destination(snapshot: Snapshot, name: str) -> Plan:
    destination = destination_named(snapshot, name)
    if not destination.is_paused:
        return Plan()
    resumed = replace(destination, is_paused=False, attempted_at=0.0, delivered_at=0.0, error="", remedy="")
    return Plan((Update(resumed),), why=f"destination {name} was resumed")


def record_delivery(snapshot: Snapshot, attempted: Destination, *, now: float, error: str, remedy: str) -> Plan:
    """Store the outcome of an attempt, unless its destination was removed or replaced meanwhile."""
    destination = snapshot.find(Destination, attempted.id)
    if destination is None or destination.created_at != attempted.created_at:
        return Plan()
    delivered_at = destination.delivered_at if error else now
    updated = replace(destination, attempted_at=now, delivered_at=delivered_at, error=error, remedy=remedy)
    return Plan((Update(updated),), why=f"a delivery to destination {destination.id} ended")


def destination_named(snapshot: Snapshot, name: str) -> Destination:
    destination = snapshot.find(Destination, name)
    if destination is None:
        suffix = f": {name}" if is_object_name(name) else ""
        raise NotFound(f"no such destination{suffix}", remedy="`pyswarm notify ls` lists their names.")
    return destination
