"""A service's Spec tab: the fields of `service inspect --pretty`, and the difference from the previous spec."""

from collections.abc import Mapping, Sequence
from typing import Final

import htpy as h
from msgspec.structs import replace

from pyswarm.cli.dashboard.pages.changes import in_words
from pyswarm.cli.dashboard.pages.components import bounded_list, card, empty, facts
from pyswarm.cli.dashboard.records import ClusterView
from pyswarm.cli.records import ServiceRow
from pyswarm.cli.view.pretty import Field
from pyswarm.cli.view.services.service_pretty import service_fields
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.masking import masked_spec
from pyswarm.proto.model.objects import Service

_ENTRIES_MAX: Final = 100


def spec_panel(view: ClusterView, row: ServiceRow) -> h.Node:
    service = row.service
    # Also for an admin: a dashboard is often on a shared screen.
    fields = service_fields(replace(service, spec=masked_spec(service.spec)), now=view.now, replicas=row.desired)
    command = h.code[f"{view.command} service inspect {service.spec.name}"]
    return [
        card("Changes from the previous spec", _changes(service)),
        card(
            "Current spec",
            field_list(fields),
            aside=["Values that may be passwords are hidden: ", command],
        ),
    ]


def field_list(fields: Sequence[Field]) -> h.Node:
    """Return the fields of a `--pretty` output. Empty ones are left out."""
    return facts(((name, _value(value)) for name, value in fields), "fields")


def _value(value: str | Sequence[str] | Mapping[str, str]) -> h.Node:
    if isinstance(value, str):
        return value
    if isinstance(value, Mapping):
        entries = [(key, text) for key, text in value.items() if text]
        return _pairs(entries) if entries else None
    return "\n".join(value)


def _pairs(entries: Sequence[tuple[str, str]]) -> h.Node:
    more = [("…", f"and {len(entries) - _ENTRIES_MAX:,} more")] if len(entries) > _ENTRIES_MAX else []
    return h.dl(".pairs")[[[h.dt[key], h.dd[text]] for key, text in [*entries[:_ENTRIES_MAX], *more]]]


def _changes(service: Service) -> h.Node:
    if service.previous_spec is None:
        return empty("No previous spec", "The service has not been updated since it was created or rolled back.")
    lines = differences(service.previous_spec, service.spec)
    if not lines:
        return empty("No differences", "The last update changed nothing.")
    return h.div(".prose")[bounded_list(in_words(lines), _ENTRIES_MAX)]
