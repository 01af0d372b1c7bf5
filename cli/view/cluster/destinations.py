"""The output of `pyswarm notify ls` and `notify silence`."""

from typing import Final

from pyswarm.cli.view.table import Row, column
from pyswarm.common.values.human import ago, human_duration, utc_time
from pyswarm.proto.v1.notifications_pb2 import Destination, Silence

DESTINATION_COLUMNS: Final = (
    column("NAME", "Name"),
    column("SCHEME", "Scheme"),
    column("RECEIVES", "Receives"),
    column("LAST DELIVERY", "LastDelivery"),
    column("ERROR", "Error"),
)
SILENCE_COLUMNS: Final = (column("TARGET", "Target"), column("ENDS", "EndsAt"), column("REMAINING", "Remaining"))


def destination_row(destination: Destination, *, now: float) -> Row:
    alerts = "critical alerts" if destination.minimum_severity == "critical" else "all alerts"
    return {
        "Name": destination.name,
        "Scheme": destination.scheme,
        "Receives": "heartbeats" if destination.is_heartbeat else alerts,
        "LastDelivery": _last_delivery(destination, now),
        "LastAttempt": ago(destination.attempted_at, now) if destination.attempted_at else "never",
        "Error": destination.error,
        "Remedy": destination.remedy,
        "CreatedAt": ago(destination.created_at, now),
    }


def _last_delivery(destination: Destination, now: float) -> str:
    if not destination.delivered_at:
        return "never"
    if destination.is_heartbeat:  # the leader stores only changes of a heartbeat's result
        state = "failing" if destination.error else "working"
        return f"{state} since {ago(destination.attempted_at, now).lower()}"
    return ago(destination.delivered_at, now)


def silence_row(silence: Silence, *, now: float) -> Row:
    remaining = human_duration(silence.ends_at - now)
    return {"Target": silence.target, "EndsAt": utc_time(silence.ends_at), "Remaining": remaining}


def silence_confirmation(silence: Silence) -> str:
    return f"Silenced {'all alerts' if silence.target == '*' else silence.target} until {utc_time(silence.ends_at)}."
