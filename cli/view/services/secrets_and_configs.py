"""Rows and text for `secret ls|inspect` and `config ls|inspect`."""

from collections.abc import Sequence

from pyswarm.cli.view.pretty import Field, render_fields
from pyswarm.cli.view.table import Row, column
from pyswarm.common.docker_api.cluster.list_filters import payload_matches
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.docker_api.times import rfc3339_micros
from pyswarm.common.values.human import ago, natural_key
from pyswarm.proto.model.objects import Config, Secret

Payload = Secret | Config

SECRET_COLUMNS = (
    column("ID", "ID"),
    column("NAME", "Name"),
    column("DRIVER", "Driver"),
    column("CREATED", "CreatedAt"),
    column("UPDATED", "UpdatedAt"),
)
CONFIG_COLUMNS = tuple(entry for entry in SECRET_COLUMNS if entry.key != "Driver")


def payload_row(payload: Payload, *, now: float) -> Row:
    row = {
        "ID": payload.id,
        "Name": payload.spec.name,
        "CreatedAt": ago(payload.created_at, now),
        "UpdatedAt": ago(payload.updated_at, now),
        "Labels": ",".join(f"{key}={value}" for key, value in sorted(payload.spec.labels.items())),
    }
    return {**row, "Driver": ""} if isinstance(payload, Secret) else row


def filter_payloads(payloads: Sequence[Payload], filters: Filters) -> list[Payload]:
    """Return the secrets or configs that match every filter (id prefix, name prefix, label), sorted by name."""
    matching = [payload for payload in payloads if payload_matches(payload, filters)]
    return sorted(matching, key=lambda payload: natural_key(payload.spec.name))


def payload_pretty(payload: Payload) -> str:
    fields: list[Field] = [
        ("ID", payload.id),
        ("Name", payload.spec.name),
        ("Labels", dict(sorted(payload.spec.labels.items()))),
        ("Created at", rfc3339_micros(payload.created_at)),
        ("Updated at", rfc3339_micros(payload.updated_at)),
    ]
    text = render_fields(fields)
    if isinstance(payload, Config):
        text += f"\nData:\n{payload.spec.data.decode(errors='backslashreplace')}"
    return text
