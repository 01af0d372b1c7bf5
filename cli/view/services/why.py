"""Render the output of `pyswarm why`: the state, each node's filter results, the history, and remedies (pure)."""

from collections.abc import Iterable, Sequence

from pyswarm.cli.view.table import render_table
from pyswarm.common.printable import escape_line
from pyswarm.common.values.human import ago
from pyswarm.proto.v1 import control_pb2 as pb

NODES_SHOWN = 4


def explanation_text(explanation: pb.Explanation, *, now: float) -> str:
    id = "" if explanation.kind == "stack" else f" ({explanation.id[:12]})"
    header = f"{explanation.kind.title()} {explanation.name}{id}: {explanation.state}"
    parts = ["\n".join([escape_line(header), *(f"  {escape_line(fact)}" for fact in explanation.facts)])]
    if explanation.groups:
        parts.append(_groups(explanation.groups))
    if explanation.steps:
        rows = [[str(s.index or "-"), ago(s.at, now) if s.at else "", s.what, s.cause] for s in explanation.steps]
        parts.append(render_table(["INDEX", "WHEN", "WHAT HAPPENED", "WHY"], rows))
    if explanation.remedies:
        parts.append(remedies_text(explanation.remedies))
    return "\n\n".join(parts)


def remedies_text(remedies: Iterable[str]) -> str:
    return "\n".join(["What would help:", *(f"  - {escape_line(remedy)}" for remedy in remedies)])


def _groups(groups: Sequence[pb.NodeGroup]) -> str:
    """Render one line per group of nodes. Filters that reject no node are omitted."""
    rejecting_filters = {verdict.filter for group in groups for verdict in group.verdicts if verdict.refusal}
    filters = [verdict.filter for verdict in groups[0].verdicts if verdict.filter in rejecting_filters]
    rows = []
    for group in groups:
        results = {v.filter: v.refusal or "ok" for v in group.verdicts}
        is_fit = all(not v.refusal for v in group.verdicts)
        rows.append([group_nodes_text(group.nodes), "yes" if is_fit else "no", *(results[name] for name in filters)])
    return render_table(["NODES", "TASK FITS", *(name.upper() for name in filters)], rows)


def group_nodes_text(nodes: Sequence[str]) -> str:
    more = f" and {len(nodes) - NODES_SHOWN} more" if len(nodes) > NODES_SHOWN else ""
    return ", ".join(nodes[:NODES_SHOWN]) + more
