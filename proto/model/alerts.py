"""A problem that the leader has detected. The rules are in common/alerts/catalogue.py."""

from typing import Final

from pyswarm.proto.model.strict import Struct

CAUSE_SEPARATOR: Final = " Cause: "


class Alert(Struct, frozen=True, omit_defaults=True, gc=False):
    """One rule that holds for one subject.

    `subject_kind` is "cluster", "node", "service", "volume", "target", "route", "certificate", "container", "user" or
    "external-ca". `stack` is that of a service or a route. `severity` is "warning" or "critical". `summary` is one line
    that ends with `cause`, if there is one, and contains users' text. `command` is quoted for a POSIX shell, and
    `remedy` is further advice, or "". `since` is when the problem began, or else when it was first detected, in seconds
    since the epoch. `caused_by` is the `key` of the alert that explains this one, or "".
    """

    rule: str = ""
    subject_kind: str = ""
    subject_id: str = ""
    subject_name: str = ""
    stack: str = ""
    severity: str = ""
    summary: str = ""
    command: str = ""
    since: float = 0.0
    caused_by: str = ""
    remedy: str = ""

    @property
    def headline(self) -> str:
        """The summary without the cause."""
        return self.summary.partition(CAUSE_SEPARATOR)[0]

    @property
    def cause(self) -> str:
        return self.summary.partition(CAUSE_SEPARATOR)[2]

    @property
    def key(self) -> str:
        """Identifies the problem for as long as it lasts. All other fields may change meanwhile."""
        return alert_key(self.rule, self.subject_id)


def alert_key(rule: str, subject_id: str) -> str:
    return f"{rule}/{subject_id}"
