"""`pyswarm why` as HTML: the state and its remedies, which nodes fit, and what led to the state."""

from collections.abc import Sequence
from typing import Final

import htpy as h

from pyswarm.cli.dashboard.pages.components import Column, card, loaded, table, table_row, with_code
from pyswarm.cli.dashboard.pages.figures import clock_time
from pyswarm.cli.dashboard.pages.status import Status
from pyswarm.cli.dashboard.records import ClusterView, WhyQuery
from pyswarm.cli.view.services.why import group_nodes_text
from pyswarm.proto.v1 import control_pb2 as pb

_ENTRIES_MAX: Final = 50
_SUMMARY_ENTRIES_MAX: Final = 3
_GROUP_COLUMNS: Final = (Column("Nodes", "name"), Column("Fit"), Column("Reason", "wide"))
_STEP_COLUMNS: Final = (Column("When", "time"), Column("What happened"), Column("Why", "wide"))


def why_summary(view: ClusterView, object_id: str, status: Status, url: str) -> h.Node:
    """Return the callout at the top of an object's page, if it has a problem. `url` links to the full explanation."""
    if not status.is_problem:
        return None
    explanation = view.result(WhyQuery(object_id)).value or pb.Explanation()
    return h.section(class_=f"callout {status.tone}")[
        h.h2(class_=f"status {status.tone}")[h.span[with_code(status.detail or explanation.state or status.label)]],
        _bullets(explanation.remedies[:_SUMMARY_ENTRIES_MAX]),
        h.a(href=url)["Full explanation"],
    ]


def why_panel(view: ClusterView, object_id: str) -> h.Node:
    result = view.result(WhyQuery(object_id))
    return card(None, loaded(result, "the explanation", lambda explanation: _explanation(explanation, view.now)))


def _explanation(explanation: pb.Explanation, now: float) -> h.Node:
    remedies = explanation.remedies[:_ENTRIES_MAX]
    steps = [
        table_row(
            _STEP_COLUMNS, str(index), [clock_time(step.at, now) if step.at else "earlier", step.what, step.cause]
        )
        for index, step in enumerate(explanation.steps[-_ENTRIES_MAX:])
    ]
    groups = [_group_row(index, group) for index, group in enumerate(explanation.groups[:_ENTRIES_MAX])]
    return [
        h.div(".prose")[
            h.h2[f"{explanation.name}: {explanation.state}"],
            _bullets(explanation.facts[:_ENTRIES_MAX]),
            [h.h3["What would help"], _bullets(remedies)] if remedies else None,
        ],
        table(_GROUP_COLUMNS, groups) if groups else None,
        table(_STEP_COLUMNS, steps, "log") if steps else None,
    ]


def _group_row(index: int, group: pb.NodeGroup) -> h.Node:
    refusals = [f"{verdict.filter}: {verdict.refusal}" for verdict in group.verdicts if verdict.refusal]
    fit = h.span(".status.bad")["No"] if refusals else h.span(".status.done")["Yes"]
    return table_row(_GROUP_COLUMNS, str(index), [group_nodes_text(group.nodes), fit, "; ".join(refusals)])


def _bullets(texts: Sequence[str]) -> h.Node:
    return h.ul[[h.li[with_code(text)] for text in texts]] if texts else None
