"""Compare two releases of a stack, or one with what runs (pure). No line has a secret's or a variable's value."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

from pyswarm.common.specs.differences import differences
from pyswarm.manager.core.operations.secret_rotation import base_name
from pyswarm.manager.core.operations.secrets import kind_of_payload
from pyswarm.manager.core.operations.stack_payloads import first_replaced
from pyswarm.manager.core.releases.deployed_specs import comparable_spec, deployed_spec
from pyswarm.manager.core.releases.history import replaced_since, require_release
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import ServiceSpec


class ObjectDiff(NamedTuple):
    kind: str
    name: str
    action: str
    differences: tuple[str, ...] = ()


def compare(
    snapshot: Snapshot, stack: Stack, *, old: int, new: int, redact: Callable[[ServiceSpec], ServiceSpec]
) -> Iterator[ObjectDiff]:
    """`new` is 0 for what runs. `redact` removes from a spec what the caller may not read."""
    before = require_release(snapshot, stack.id, old)
    old_networks = {spec.name for spec in before.networks}
    if new:
        after = require_release(snapshot, stack.id, new)
        new_specs, new_networks = list(after.services), {spec.name for spec in after.networks}
    else:
        new_specs = [deployed_spec(snapshot, service) for service in snapshot.services_of_stack(stack.id)]
        new_networks = {name for name in old_networks if snapshot.named(Network, name) is not None}

    olds, news = ({s.name: comparable_spec(snapshot, s) for s in specs} for specs in (before.services, new_specs))
    for name in sorted(olds.keys() | news.keys()):
        if name not in olds or name not in news:
            yield ObjectDiff("service", name, "added" if name in news else "removed")
        elif lines := _visible_differences(olds[name], news[name], redact):
            yield ObjectDiff("service", name, "changed", lines)

    for name in sorted(old_networks ^ new_networks):
        yield ObjectDiff("network", name, "added" if name in new_networks else "removed")
    yield from _changed_payloads(snapshot, stack, old=old, new=new)


def _visible_differences(
    old: ServiceSpec, new: ServiceSpec, redact: Callable[[ServiceSpec], ServiceSpec]
) -> tuple[str, ...]:
    """Redacted values all look alike, so a viewer would otherwise take a changed migration for an unchanged one."""
    lines = differences(redact(old), redact(new))
    has_hidden_changes = len(differences(old, new)) > len(lines)
    return (*lines, "values that are hidden from you: changed") if has_hidden_changes else lines


def _changed_payloads(snapshot: Snapshot, stack: Stack, *, old: int, new: int) -> Iterator[ObjectDiff]:
    """The first version that a later release has replaced is the one that a release had."""

    olds = first_replaced(snapshot, replaced_since(stack, old))
    news = first_replaced(snapshot, replaced_since(stack, new)) if new else {}
    for id in sorted(olds.keys() | news.keys()):
        newest = snapshot.secret(id) or snapshot.config(id)
        assert newest is not None
        if olds.get(id, newest).spec.data != news.get(id, newest).spec.data:
            yield ObjectDiff(kind_of_payload(newest.spec), base_name(newest), "changed")
