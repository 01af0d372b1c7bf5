"""The record in which a feature says what it adds to a manager. Each has one, in its `feature.py`."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from pyswarm.common.rpc.server import AddServicer
from pyswarm.manager.api.explain.explanation import Explanation
from pyswarm.manager.api.explain.loss_scenario import ExplainLoss
from pyswarm.manager.api.explain.preview import SimulateStep
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.hooks import Hooks
from pyswarm.manager.core.leader.offload import Offload
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Secret, Service
from pyswarm.proto.model.spec import ServiceSpec


class Term(NamedTuple):
    """The parts of a manager that exist only while it leads."""

    dispatcher: Dispatcher
    offload: Offload


class StackWrite(NamedTuple):
    """A planned deploy or rollback. `specs` are those of the request, or those that the rollback writes."""

    stack: str
    specs: Sequence[ServiceSpec]
    plan: Plan
    is_rollback: bool = False


@dataclass(frozen=True, kw_only=True)
class Feature(Hooks):
    services: Sequence[AddServicer] = ()
    """The gRPC services for users, which a manager serves on its port and its socket."""
    node_services: Sequence[AddServicer] = ()
    """Those for agents, which it serves only on its port."""

    manager_loops: Sequence[Loop] = ()
    """These run on every manager."""
    leader_loops: Callable[[Term], Iterable[Loop]] | None = None
    """Called once for each term. The loops are cancelled when it ends."""
    end_term: Callable[[], None] | None = None
    """Frees what the feature keeps in memory for a term."""

    spec_warnings: Callable[[Snapshot, Sequence[ServiceSpec]], Sequence[str]] | None = None
    """Warnings that clients show before they write these specs. Runs in a thread."""
    stack_warnings: Callable[[Snapshot, StackWrite], Iterable[str]] | None = None
    check_rotation: Callable[[Snapshot, Secret, bytes], Awaitable[None]] | None = None
    """Raises to refuse a secret's new content. Unlike `check_write` it may do I/O, and runs only for admins."""
    before_rollback: Callable[[Snapshot, Service], Awaitable[None]] | None = None
    """Prepares the rollback of a service that a user has asked for, and may make. It may do I/O."""
    explain: Callable[[Snapshot, Explanation, float], Explanation] | None = None
    """Adds facts and remedies to `pyswarm why`, given the time. Runs in a thread."""
    simulate: SimulateStep | None = None
    """Stands in for the leader's loops in a dry run."""
    explain_loss: ExplainLoss | None = None
    """Adds to `pyswarm why --without`. Runs in a thread."""
