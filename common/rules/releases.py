"""A stack's history as clients see it, and the words that describe releases everywhere (pure)."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import Struct

from pyswarm.common.values.human import iso_time
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.releases import ChangedService, Phase, ReleaseFailure, ReleaseStatus, RestorePoint, StackLock
from pyswarm.proto.model.routes import Maintenance

CREATED: Final = "created"
REMOVED: Final = "removed"
"""These take the place of the field in a `HandChange` that concerns a whole service."""


class StackHistory(Struct, frozen=True):
    """`releases` are the oldest first. `changed_services` were changed by hand since a release last wrote them."""

    releases: tuple[ReleaseStatus, ...] = ()
    current: int = 0
    rollback_target: int = 0
    changed_services: tuple[ChangedService, ...] = ()
    lock: StackLock | None = None

    @property
    def unfinished(self) -> list[ReleaseStatus]:
        return [status for status in self.releases if not status.is_finished]


def describe_phase(status: ReleaseStatus) -> str:
    if status.phase == Phase.APPLYING and status.stage:
        return f"applying stage {status.stage} of {status.stage_count}"
    if (
        status.phase == Phase.APPLYING
        and status.point is not None
        and status.point.covered
        and not status.point.taken_at
    ):
        return "taking a restore point"
    return status.phase


def describe_release(stack: str, status: ReleaseStatus) -> str:
    """Return a sentence such as `release 4 of stack shop (deploy by alice) is verifying`."""
    verb = {Phase.SUCCEEDED: "has", Phase.FAILED: "has", Phase.UNDONE: "was", Phase.SUPERSEDED: "was"}
    author = f" by {status.user}" if status.user else ""
    text = f"release {status.number} of stack {stack} ({status.action}{author})"
    text += f" {verb.get(Phase(status.phase), 'is')} {describe_phase(status)}"
    if status.phase == Phase.WAITING:
        return f"{text} {status.note}"
    return f"{text}: {describe_failure(status.failure)}" if status.failure else text


def describe_failure(failure: ReleaseFailure) -> str:
    return f"service {failure.service} failed: {failure.reason}" if failure.service else failure.reason


def describe_hand_changes(services: Iterable[ChangedService]) -> Iterator[str]:
    """Yield a line for each service and change: `shop_web: alice changed env DEBUG at 2026-03-01T02:14:09Z`."""
    for service in services:
        fields: defaultdict[tuple[str, float], list[str]] = defaultdict(list)
        for change in service.changes:
            fields[change.user, change.at].append(change.field)
        for (user, at), names in fields.items():
            action = f"{names[0]} it" if names[0] in (CREATED, REMOVED) else f"changed {', '.join(names)}"
            yield f"{service.name}: {user} {action} at {iso_time(at)}"


def describe_overwriting(hand_changes: Iterable[str]) -> str:
    return "\n".join(("changes that were made by hand would be overwritten:", *hand_changes))


def describe_maintenance(stack: str, maintenance: Maintenance) -> str:
    since = iso_time(maintenance.since)
    return f"the routes of stack {stack} show a maintenance page, which {maintenance.user} put up at {since}"


def describe_lock(stack: str, lock: StackLock) -> str:
    return f"stack {stack} was locked by {lock.user} at {iso_time(lock.since)}: {lock.reason}"


def describe_point(point: RestorePoint) -> Iterator[str]:
    """Yield what a restore point covers, and then a line for each reason for which it leaves volumes out."""
    if point.covered:
        yield f"restore point of {_names(volume.name for volume in point.covered)}"
    yield from describe_omissions(point)


def describe_omissions(point: RestorePoint) -> Iterator[str]:
    omitted: defaultdict[str, list[str]] = defaultdict(list)
    for volume in point.volumes:
        if volume.omission:
            omitted[volume.omission].append(volume.name)
    yield from (f"no restore point of {_names(names)}: {omission}" for omission, names in omitted.items())


def data_advice(stack: str, status: ReleaseStatus) -> str:
    """Return what has become of the data of a release that did not succeed, and how to take it back."""
    point = status.point
    if status.data_notes or point is None or not (status.stage and point.covered and point.release):
        return " ".join(status.data_notes)
    return f"If it has damaged the data, `pyswarm stack rollback --with-data {stack}` returns to that from before it."


def unrestored_advice(service: Service) -> str:
    """Explain a service that has a `restore_error`."""
    return (
        f"{service.spec.name} stays stopped, because a failed version may have changed its data, which could not be "
        f"restored ({service.restore_error}). Fix that, and run `pyswarm stack rollback --with-data {service.stack}`. "
        "A deploy would start it on the changed data."
    )


def _names(names: Iterable[str]) -> str:
    return ", ".join(dict.fromkeys(names))
