"""Report the single points of failure (pure).

They are notes, because a cluster may have them on purpose. A standby that could not take over raises an alert.
"""

from collections.abc import Iterator
from typing import Final

from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.cli.view.cluster.node_loss import NO_SINGLE_POINT, loss_summary, unchecked_text
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.node_loss import NodeLossReport

_CHECK: Final = "redundancy"
_NODES_MAX: Final = 10
_LIST_ALL: Final = "Run `pyswarm why --each`."


def redundancy_findings(report: NodeLossReport | Problem | None) -> Iterator[Finding]:
    if report is None:
        return
    if isinstance(report, Problem):
        yield Finding(_CHECK, "note", f"single points of failure were not checked: {report.message}", _LIST_ALL)
        return
    for loss in report.losses[:_NODES_MAX]:
        message = escape_line(f"{loss.node_names[0]} is a single point of failure ({loss_summary(loss)})")
        yield Finding(_CHECK, "note", message, f"`pyswarm why --without {loss.node_ids[0]}` shows what would help.")
    if omitted := report.losses[_NODES_MAX:]:
        yield Finding(_CHECK, "note", f"further single points of failure: {len(omitted)}", _LIST_ALL)
    if report.unchecked_nodes:
        yield Finding(_CHECK, "note", unchecked_text(report), "Check one with `pyswarm why --without NODE`.")
    elif not report.losses:
        yield Finding(_CHECK, "ok", NO_SINGLE_POINT)
