"""Rows, JSON and text for `pyswarm user`."""

from collections.abc import Sequence
from typing import Any, Final

from pyswarm.cli.view.cluster.quotas import figures_json, quota_fields, quota_json
from pyswarm.cli.view.pretty import render_fields
from pyswarm.cli.view.table import SHORT_ID, Row, column
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, natural_key, utc_time
from pyswarm.proto.model.users import Quota, User

USER_COLUMNS: Final = (
    column("ID", "ID"),
    column("NAME", "Name"),
    column("ROLE", "Role"),
    column("STACKS", "Stacks"),
    column("STATUS", "Status"),
    column("KEYS", "Keys"),
    column("EXPIRES", "Expires"),
)
USER_FILTERS: Final = ("id", "name", "role", "stack", "status")
USER_FILTER_CHOICES: Final = {
    "role": ("viewer", "operator", "admin"),
    "status": ("active", "invited", "inactive", "expired"),
}


def user_status(user: User, *, now: float) -> str:
    """Return `inactive` for a user who has neither a key nor an open invitation."""
    if user.spec.has_expired(now):
        return "expired"
    if user.keys:
        return "active"
    return "invited" if _invited_until(user, now) else "inactive"


def filter_users(users: Sequence[User], filters: Filters, *, now: float) -> list[User]:
    matching = [
        user
        for user in users
        if filters.prefix("id", user.id)
        and filters.prefix("name", user.spec.name)
        and filters.exact("role", user.spec.role.name.lower())
        and filters.exact("stack", *user.spec.stacks)
        and filters.exact("status", user_status(user, now=now))
    ]
    return sorted(matching, key=lambda user: natural_key(user.spec.name))


def user_row(user: User, *, now: float) -> Row:
    return {
        "ID": user.id,
        "Name": user.spec.name,
        "Role": user.spec.role.name.lower(),
        "Stacks": ",".join(user.spec.stacks) or "*",
        "Status": user_status(user, now=now),
        "Keys": len(user.keys),
        "Expires": _format_time(user.spec.expires_at)[:10],
        "CreatedAt": ago(user.created_at, now),
        "UpdatedAt": ago(user.updated_at, now),
    }


def user_json(user: User, usage: Quota | None, *, now: float) -> dict[str, Any]:
    """Return the user in the style of Docker's swarm objects."""
    spec, invited_until = user.spec, _invited_until(user, now)
    return {
        "ID": user.id,
        "Version": {"Index": user.version},
        "CreatedAt": rfc3339_micros(user.created_at),
        "UpdatedAt": rfc3339_micros(user.updated_at),
        "Spec": {
            "Name": spec.name,
            "Role": spec.role.name.lower(),
            "Stacks": list(spec.stacks),
            "Networks": list(spec.networks),
            "Ports": _ports(user),
            "Domains": list(spec.domains),
            "ExpiresAt": rfc3339_micros(spec.expires_at) if spec.expires_at else None,
            **quota_json(spec),
        },
        "Usage": figures_json(usage),
        "Status": user_status(user, now=now),
        "Keys": [{"ID": key.id, "Label": key.label, "AddedAt": rfc3339_micros(key.added_at)} for key in user.keys],
        "Invitation": {"ExpiresAt": rfc3339_micros(invited_until)} if invited_until else None,
    }


def user_pretty(user: User, usage: Quota | None, *, now: float) -> str:
    spec, invited_until = user.spec, _invited_until(user, now)
    keys = [f"{key.id[:SHORT_ID]}  added {_format_time(key.added_at)}  {key.label}".rstrip() for key in user.keys]
    return render_fields(
        [
            ("ID", user.id),
            ("Name", spec.name),
            ("Role", spec.role.name.lower()),
            ("Stacks", ", ".join(spec.stacks) or "all"),
            ("Networks", ", ".join(spec.networks)),
            ("Ports", ", ".join(_ports(user))),
            ("Domains", ", ".join(spec.domains)),
            *quota_fields(spec, usage),
            ("Status", user_status(user, now=now)),
            ("Expires", _format_time(spec.expires_at)),
            ("Invitation", f"open until {_format_time(invited_until)}" if invited_until else ""),
            ("Keys", keys),
        ]
    )


def how_to_redeem(name: str, invitation: str, addresses: Sequence[str]) -> str:
    return (
        f"To connect as {name}, run the following command. It works once, within 24 hours:\n\n"
        f"    pyswarm context create swarm --invitation {invitation} {' '.join(addresses)}"
    )


def _ports(user: User) -> list[str]:
    return [str(ports) for ports in user.spec.allowed_ports] if user.spec.is_scoped else []


def _invited_until(user: User, now: float) -> float:
    """Return when the open invitation expires, 0 if there is none."""
    return user.invitation.expires_at if user.invitation is not None and user.invitation.expires_at > now else 0.0


def _format_time(timestamp: float) -> str:
    return utc_time(timestamp, with_seconds=False) if timestamp else "never"
