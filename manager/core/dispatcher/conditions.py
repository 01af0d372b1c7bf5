"""Decide which conditions are stored for a node: those its agent reports, and those the leader observes (pure)."""

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import Final

from msgspec.structs import replace

from pyswarm.manager.core.dispatcher.networks.data_paths import printable_line
from pyswarm.proto.model.conditions import CLOCK_SKEW, DUPLICATE_IDENTITY, NodeCondition

Conditions = tuple[NodeCondition, ...]

OBSERVED_BY_LEADER: Final = frozenset({CLOCK_SKEW, DUPLICATE_IDENTITY})
"""Types that an agent can neither set nor clear."""

REPORTED_MAX: Final = 16
TYPE_LENGTH_MAX: Final = 64


def sanitize_conditions(reported: Iterable[NodeCondition]) -> Conditions:
    """Return an agent's conditions bounded in number and size, printable, and one of each type."""
    by_type: dict[str, NodeCondition] = {}
    for condition in islice(reported, REPORTED_MAX):
        type = printable_line(condition.type[:TYPE_LENGTH_MAX]).strip()
        if type and type not in OBSERVED_BY_LEADER:
            message, remedy = printable_line(condition.message), printable_line(condition.remedy)
            by_type.setdefault(type, NodeCondition(type, message, remedy))
    return tuple(by_type.values())


def merge_conditions(
    stored: Conditions, *, reported: Conditions | None, observed: Mapping[str, NodeCondition | None], now: float
) -> Conditions:
    """Return the conditions to store, sorted by type. An existing condition keeps its `since`.

    Conditions without new information are kept: the agent's while `reported` is None, and those of the leader's
    types that are missing from `observed`.
    """
    since = {condition.type: condition.since for condition in stored}
    current: dict[str, NodeCondition | None] = {
        condition.type: condition for condition in stored if reported is None or condition.type in OBSERVED_BY_LEADER
    }
    current |= {condition.type: condition for condition in reported or ()}
    current |= observed
    return tuple(
        replace(condition, since=since.get(type, now))
        for type in sorted(current)
        if (condition := current[type]) is not None
    )
