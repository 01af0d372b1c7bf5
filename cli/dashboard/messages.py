"""The JSON messages that an authenticated tab exchanges with the server (pure). The client is static/dashboard.js."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct

from pyswarm.cli.dashboard.actions import ActionName
from pyswarm.cli.dashboard.log_lines import LogLine

_INT64_MAX: Final = 2**63 - 1


class Navigate(Struct, frozen=True, tag="navigate"):
    """Show the page with this path and query."""

    url: str


class FollowLogs(Struct, frozen=True, tag="logs"):
    """`target` is "service:ID" or "task:ID", or "" to stop."""

    target: str


class ActionRequest(Struct, frozen=True, tag="act"):
    """`version` is the object's version that the user saw. It cannot be 0, which would skip the version check."""

    name: ActionName
    target_id: str
    version: Annotated[int, Meta(ge=1, le=_INT64_MAX)]
    replicas: Annotated[int, Meta(ge=0, le=_INT64_MAX)] | None = None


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
    """With `restart`, the lines replace all earlier ones. `status` says why no more lines are arriving."""

    target: str
    lines: Sequence[LogLine] = ()
    restart: bool = False
    status: str = ""


class ActionResult(Struct, frozen=True, tag="result"):
    text: str
    is_error: bool = False


Incoming = Navigate | FollowLogs | ActionRequest
Outgoing = PageUpdate | LogUpdate | ActionResult

_decoder: Final[msgspec.json.Decoder[Incoming]] = msgspec.json.Decoder(Incoming)


def parse_message(text: str) -> Incoming | None:
    """Return None for anything that the script does not send."""
    try:
        return _decoder.decode(text)
    except (msgspec.MsgspecError, UnicodeError, RecursionError):
        return None


def encode_message(message: Outgoing) -> str:
    return msgspec.json.encode(message).decode()
