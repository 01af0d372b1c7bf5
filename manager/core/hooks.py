"""What a feature adds to the core's decisions (pure). The core calls these without knowing whose they are."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ServiceSpec


class ResourceStep(NamedTuple):
    """A change to an object that a service needs. A deploy reports it by `kind`, `name` and `action`."""

    kind: str
    id: str
    name: str
    action: str
    change: Change


@dataclass(frozen=True, kw_only=True)
class Hooks:
    name: str
    """The feature's folder, and its name in logs and alerts."""
    check_write: Callable[[Snapshot, Sequence[Change]], Sequence[Change]] | None = None
    """Sees the complete changes to services and secrets. Raises to refuse them, or returns further changes."""
    prepare_resources: Callable[[Snapshot, Sequence[Change]], Sequence[ResourceStep]] | None = None
    """Returns what must be written together with the services that a user creates or updates. May raise too."""
    revert_service: Callable[[Snapshot, Service, ServiceSpec], ServiceSpec] | None = None
    """Adjusts the spec to which a failed update rolls back by itself. Raises to pause the update instead."""
    revert_stack: Callable[[Snapshot, str, Sequence[ServiceSpec]], Sequence[ServiceSpec]] | None = None
    """Adjusts the specs to which a stack returns when a failed deploy is undone."""
    node_jobs: Callable[[Snapshot, str], Mapping[str, bytes]] | None = None
    """Returns the encoded jobs that a node must run, by id."""


def checked(hooks: Iterable[Hooks], snapshot: Snapshot, changes: Sequence[Change]) -> tuple[Change, ...]:
    """Return the changes, and any that must be written with them. Raises if a feature refuses them."""
    added = (change for each in hooks if each.check_write for change in each.check_write(snapshot, changes))
    return (*changes, *added)


def resource_steps(hooks: Iterable[Hooks], snapshot: Snapshot, changes: Sequence[Change]) -> list[ResourceStep]:
    return [step for each in hooks if each.prepare_resources for step in each.prepare_resources(snapshot, changes)]
