"""Render what a deploy, a rollback or a removal has changed in a stack (pure)."""

from collections.abc import Iterable, Iterator

from pyswarm.cli.records import StackChange

_ACTION_VERBS = {"created": "Creating", "updated": "Updating", "converted": "Converting", "removed": "Removing"}


def change_lines(changes: Iterable[StackChange]) -> Iterator[str]:
    for change in changes:
        if change.action in _ACTION_VERBS:
            yield f"{_ACTION_VERBS[change.action]} {change.kind} {change.name}"
        elif change.action == "kept":
            reason = ": others use it" if change.kind == "network" else ""
            yield f"{change.kind.title()} {change.name} is kept{reason}"
        elif change.kind != "network":  # an existing network is never changed
            yield f"{change.kind.title()} {change.name} is {change.action}"
