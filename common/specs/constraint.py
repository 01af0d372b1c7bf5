"""Parse placement constraints and preferences: `node.labels.zone==a`, `spread=node.labels.zone` (pure).

Only the syntax and the keys are validated here; the scheduler's filter matches nodes. The syntax is SwarmKit's
(manager/constraint/constraint.go).
"""

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

from msgspec import Struct

from pyswarm.proto.errors import InvalidArgument

PLAIN_KEYS: Final = (
    "node.id",
    "node.hostname",
    "node.ip",
    "node.role",
    "node.platform.os",
    "node.platform.arch",
)
LABEL_PREFIXES: Final = ("node.labels.", "engine.labels.")

_KEY = re.compile(r"[a-z_][a-z0-9\-_./]*", re.IGNORECASE)
_VALUE = re.compile(r"[a-z0-9:\-_\s.*()?+\[\]\\^$|/]+", re.IGNORECASE)

_REMEDY = "Write KEY==VALUE or KEY!=VALUE; keys are {}, node.labels.NAME and engine.labels.NAME.".format(
    ", ".join(PLAIN_KEYS)
)


class Constraint(Struct, frozen=True):
    """Tests `key` for equality or inequality with `value`. Plain keys are lower case; label names keep their case."""

    key: str
    is_equal: bool
    value: str

    @property
    def label(self) -> str | None:
        """The label's name for `node.labels.` and `engine.labels.` keys, else None."""
        return self.key.split(".", 2)[2] if self.key.startswith(LABEL_PREFIXES) else None

    def __str__(self) -> str:
        return f"{self.key}{'==' if self.is_equal else '!='}{self.value}"


@lru_cache(maxsize=4096)
def parse_constraint(text: str) -> Constraint:
    """Return the constraint. Raises `InvalidArgument` with the reason.

    Cached, because the scheduler parses the same few constraints for every node and task.
    """
    # Split at the first operator, because the value may contain the other one.
    positions = [(at, op) for op in ("==", "!=") if (at := text.find(op)) >= 0]
    if not positions:
        raise InvalidArgument(f"constraint {text!r} has neither == nor !=", remedy=_REMEDY)
    at, operator = min(positions)
    key, value = text[:at].strip(), text[at + 2 :].strip()
    if not _VALUE.fullmatch(value):
        raise InvalidArgument(f"constraint {text!r}: invalid value {value!r}", remedy=_REMEDY)
    constraint = Constraint(_normal_key(text, key), operator == "==", value)
    if constraint.key == "node.role" and value.lower() not in ("manager", "worker"):
        raise InvalidArgument(f"constraint {text!r}: the role must be manager or worker", remedy=_REMEDY)
    return constraint


def parse_preference(text: str) -> str:
    """Return the label key to spread over (`node.labels.NAME`); raise `InvalidArgument` for any other key."""
    key = text.removeprefix("spread=").strip()
    for prefix in LABEL_PREFIXES:
        if key.lower().startswith(prefix) and len(key) > len(prefix) and _KEY.fullmatch(key):
            return prefix + key[len(prefix) :]
    raise InvalidArgument(
        f"placement preference {text!r} is not a label",
        remedy="Replicas can be spread over node.labels.NAME or engine.labels.NAME.",
    )


def label_preferences(keys: Iterable[str]) -> tuple[str, ...]:
    """Drop the preferences that name no label. SwarmKit's scheduler skips them (manager/core/scheduler/nodeset.go)."""
    return tuple(filter(_is_label_key, keys))


def preference_warnings(keys: Iterable[str]) -> list[str]:
    """Warn about the preferences that `label_preferences` drops, except a spread over nodes, which is the default."""
    return [
        f"placement preference {key!r} is ignored: only node.labels.NAME and engine.labels.NAME can be spread over"
        for key in keys
        if not _is_label_key(key) and key.strip().lower() not in ("node.id", "node.hostname")
    ]


def _is_label_key(key: str) -> bool:
    lowered = key.removeprefix("spread=").strip().lower()
    return lowered.startswith(LABEL_PREFIXES) and lowered not in LABEL_PREFIXES


def _normal_key(text: str, key: str) -> str:
    if _KEY.fullmatch(key):
        lowered = key.lower()
        if lowered in PLAIN_KEYS:
            return lowered
        for prefix in LABEL_PREFIXES:
            if lowered.startswith(prefix) and len(key) > len(prefix):
                return prefix + key[len(prefix) :]
    raise InvalidArgument(f"constraint {text!r}: unknown key {key!r}", remedy=_REMEDY)
