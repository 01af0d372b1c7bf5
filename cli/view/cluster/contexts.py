"""Render contexts and the output of `whoami` (pure)."""

from datetime import UTC, datetime
from typing import Any, Final

from pyswarm.cli.view.table import Column, Row, column
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.proto.model.users import UserSpec

CONTEXT_COLUMNS: Final = (
    Column("NAME", lambda row: f"{row['Name']} *" if row["Current"] else str(row["Name"]), "Name"),
    column("USER", "User"),
    column("MANAGERS", "Managers"),
    column("VIA", "Via"),
    column("ERROR", "Error"),
)


def context_row(
    name: str, *, is_current: bool, user: str = "", managers: str = "", via: str = "", error: str = ""
) -> Row:
    return {"Name": name, "Current": is_current, "User": user, "Managers": managers, "Via": via, "Error": error}


def identity_text(user: UserSpec, *, cluster: str, managers: int) -> str:
    """Return a line such as `alice, operator of shop, on prod (3 managers), until 2027-12-26`."""
    role = user.role.name.lower() + (f" of {', '.join(user.stacks)}" if user.stacks else "")
    until = f", until {format_date(user.expires_at)}" if user.expires_at else ""
    return f"{user.name}, {role}, on {cluster} ({managers} manager{'' if managers == 1 else 's'}){until}"


def identity_json(user: UserSpec, *, key_id: str, context: str, cluster_id: str, managers: int) -> dict[str, Any]:
    return {
        "Name": user.name,
        "Role": user.role.name.lower(),
        "Stacks": list(user.stacks),
        "Networks": list(user.networks),
        "Ports": [str(ports) for ports in user.allowed_ports] if user.is_scoped else [],
        "Domains": list(user.domains),
        "ExpiresAt": rfc3339_micros(user.expires_at) if user.expires_at else "",
        "KeyID": key_id,
        "Context": context,
        "ClusterID": cluster_id,
        "Managers": managers,
    }


def format_date(timestamp: float) -> str:
    return f"{datetime.fromtimestamp(timestamp, UTC):%Y-%m-%d}"
