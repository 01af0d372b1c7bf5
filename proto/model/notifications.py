"""The stored records of notifications: destinations, incidents and silences."""

from collections.abc import Mapping
from typing import Final

from pyswarm.proto.model.strict import Struct

SEVERITIES: Final = ("warning", "critical")
"""In ascending order."""

CLUSTER_NAME_LABEL: Final = "pyswarm.name"
"""The label of the cluster with its name in notifications."""


class Destination(Struct, frozen=True, omit_defaults=True, gc=False, tag="destination"):
    """A mailbox, chat or webhook that receives notifications, or a monitor that expects heartbeats. Its id is its name.

    `url` holds credentials. It never crosses the API, and is left out of the record's `repr`.
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    url: str = ""
    minimum_severity: str = ""
    """One of SEVERITIES, or empty for all."""
    is_heartbeat: bool = False
    attempted_at: float = 0.0
    delivered_at: float = 0.0
    error: str = ""
    """Why the last attempt failed; empty if it succeeded."""
    remedy: str = ""
    is_paused: bool = False
    """Set by a restore of the cluster. `error` and `remedy` then explain the pause."""

    def __repr__(self) -> str:
        return f"Destination({self.id!r}, scheme={self.scheme!r}, version={self.version}, error={self.error!r})"

    @property
    def scheme(self) -> str:
        return self.url.partition("://")[0].lower()

    def accepts(self, severity: str) -> bool:
        """Return whether notifications of this severity are sent here."""
        minimum = self.minimum_severity or SEVERITIES[0]
        return not (self.is_heartbeat or self.is_paused) and severity in SEVERITIES[SEVERITIES.index(minimum) :]


class Incident(Struct, frozen=True, omit_defaults=True, gc=False, tag="incident"):
    """An alert that has fired, stored until every destination has had its resolution. Its id is the alert's key.

    The text is that of the time when it fired. `ended_at` is 0 while it fires. An incident with an `alert_count` stands
    for that many alerts of its rule, for which the store has no room (manager/features/alerts/incidents.py).
    """

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    rule: str = ""
    subject_kind: str = ""
    subject_id: str = ""
    subject_name: str = ""
    stack: str = ""
    is_critical: bool = False
    summary: str = ""
    command: str = ""
    since: float = 0.0
    fired_at: float = 0.0
    ended_at: float = 0.0
    alert_count: int = 0
    grown_at: float = 0.0
    """When the latest of those alerts fired."""
    effect_rules: tuple[str, ...] = ()
    """The rules of the alerts that this one causes, and which are folded into it."""
    notified_at: Mapping[str, float] = {}
    """When each destination was last told that the alert fires."""
    resolution_due: tuple[str, ...] = ()
    """The destinations that have yet to be told that it has ended."""


class Silence(Struct, frozen=True, omit_defaults=True, gc=False, tag="silence"):
    """Holds back the notifications of a rule or subject until `ends_at`. The id is its name, or "*" for all alerts."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    ends_at: float = 0.0
