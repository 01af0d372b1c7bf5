"""The JSON messages that an authenticated tab exchanges with the server (pure). The client is static/dashboard.js."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from pyswarm.cli.dashboard.actions import ActionName
from pyswarm.cli.dashboard.log_lines import ShownLine

_INT64_MAX: Final = 2**63 - 1


class Navigate(Struct, frozen=True, tag="navigate"):
    """Show the page with this path and query."""

    url: str


class ReadLogs(Struct, frozen=True, tag="logs"):
    """`target` is "stack:NAME", "service:ID" or "task:ID", or "" to stop. The logs are followed unless `until` is set.

    `text` selects the lines that contain it, each with `context` lines before and after. Updates repeat the `id`.
    """

    target: str
    id: int = 0
    text: Annotated[str, Meta(max_length=1000)] = ""
    context: Annotated[int, Meta(ge=0, le=100)] = 0
    until: Annotated[float, Meta(ge=0)] = 0.0


class PlanRequest(Struct, frozen=True, tag="plan"):
    """Ask what an action would do. `number` is a count of replicas or a release, and `text` the reason for a lock."""

    id: int
    name: ActionName
    target_id: str
    number: Annotated[int, Meta(ge=0, le=_INT64_MAX)] = 0
    text: str = ""


class ActionRequest(Struct, frozen=True, tag="act"):
    """Carry out the plan that the user has seen: that of the tab's last `PlanRequest`, which had this id."""

    id: int


class PageUpdate(Struct, frozen=True, tag="page"):
    """The changed fragments of a page, and the `ids` of all its fragments. An empty update is a heartbeat.

    `age_seconds` is the age of the data during an `outage`.
    """

    url: str
    title: str
    fragments: Mapping[str, str]
    ids: Sequence[str]
    outage: str
    age_seconds: float


class LogUpdate(Struct, frozen=True, tag="logs"):
    """From a `restart` on, earlier lines and gaps are sent again. `status` says why no more lines are arriving.

    `gaps` say which lines are missing. At most `tail` stored lines or hits are sent, so there may be older ones.
    """

    id: int
    lines: Sequence[ShownLine] = ()
    gaps: Sequence[str] = ()
    restart: bool = False
    tail: int = 0
    status: str = ""


class Prediction(Struct, frozen=True, tag="prediction"):
    """What the action's command would say before it acts. With an `error`, the command would fail."""

    id: int
    effect: str = ""
    details: Sequence[str] = ()
    warnings: Sequence[str] = ()
    is_risky: bool = False
    error: str = ""


class ActionResult(Struct, frozen=True, tag="result"):
    """`warnings` are those that the prediction did not have."""

    text: str
    warnings: Sequence[str] = ()
    is_error: bool = False


Incoming = Navigate | ReadLogs | PlanRequest | ActionRequest
Outgoing = PageUpdate | LogUpdate | Prediction | ActionResult

_decoder: Final[msgspec.json.Decoder[Incoming]] = msgspec.json.Decoder(Incoming)


def parse_message(text: str) -> Incoming | None:
    """Return None for anything that the script does not send."""
    try:
        return _decoder.decode(text)
    except (msgspec.MsgspecError, UnicodeError, RecursionError):
        return None


def encode_message(message: Outgoing) -> str:
    return msgspec.json.encode(message).decode()
