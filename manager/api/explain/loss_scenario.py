"""What features receive and provide when the loss of nodes is predicted (pure). node_loss.py makes the prediction."""

from collections.abc import Callable

from msgspec import Struct

from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.node_loss import NodeLoss


class LossScenario(Struct, frozen=True, kw_only=True):
    node_ids: frozenset[str]
    """The lost nodes, without those that only get another spec."""
    before: Snapshot
    after: Snapshot
    """The state in which the simulation settled. Without a quorum, the nodes are down but nothing else has changed."""
    view: Snapshot
    """The part of `before` that the caller may see. Only data that is in it may be listed."""
    now: float
    check: Callable[[], None] = lambda: None
    """Long work calls this often. It may raise."""


ExplainLoss = Callable[[LossScenario, NodeLoss], NodeLoss]
"""Adds data, warnings, causes and remedies, and may worsen outcomes. Services are filtered for the caller later."""
