"""What would happen if nodes were lost now, as `Control.ExplainNodeLoss` reports it.

Outcomes and kinds cross the API as strings, so that a client can show one that a later version adds.
"""

from enum import StrEnum

from pyswarm.proto.model.strict import Struct


class Outcome(StrEnum):
    """From best to worst. The first two promise at least one running task."""

    KEEPS_SERVING = "keeps serving"
    RESTARTS = "restarts elsewhere"
    UNCERTAIN = "uncertain"
    STAYS_DOWN = "stays down"


class ServiceImpact(Struct, frozen=True):
    service_id: str
    name: str
    outcome: str
    running: int = 0
    """The number of tasks that run now."""
    surviving: int = 0
    """How many of them keep running."""
    restarted: int = 0
    """How many tasks start on the remaining nodes."""
    destinations: tuple[str, ...] = ()
    """The names of the nodes on which they probably start."""
    cause: str = ""
    """Why tasks are not replaced, or may not be."""
    remedies: tuple[str, ...] = ()
    wants_redundancy: bool = False
    """Whether the service has several replicas or a volume with a standby."""
    stack: str = ""


class DataImpact(Struct, frozen=True):
    """A volume, host path or image on a lost node."""

    kind: str
    """`volume`, `host path` or `image`."""
    name: str
    node: str = ""
    services: tuple[str, ...] = ()
    """The names of the services that use it."""
    is_lost: bool = False
    """Whether no copy remains."""
    copied_at: float = 0.0
    """When the newest remaining copy was made; 0 if there is none, or if it is current."""
    detail: str = ""
    remedies: tuple[str, ...] = ()


class QuorumImpact(Struct, frozen=True):
    voters: int = 0
    remaining: int = 0
    """The voters that are reachable now and not lost."""
    holds: bool = True
    remedies: tuple[str, ...] = ()


class NodeLoss(Struct, frozen=True):
    """The effect of losing these nodes at the same time."""

    node_ids: tuple[str, ...]
    node_names: tuple[str, ...]
    quorum: QuorumImpact = QuorumImpact()
    services: tuple[ServiceImpact, ...] = ()
    """The affected services, worst outcome first."""
    unaffected_services: int = 0
    data: tuple[DataImpact, ...] = ()
    warnings: tuple[str, ...] = ()
    """Other effects, such as routes that stop answering."""

    @property
    def is_harmful(self) -> bool:
        """Whether the quorum, a service or data would be lost, or might be."""
        return (
            not self.quorum.holds
            or any(service.outcome not in (Outcome.KEEPS_SERVING, Outcome.RESTARTS) for service in self.services)
            or any(item.is_lost for item in self.data)
        )


class NodeLossReport(Struct, frozen=True):
    losses: tuple[NodeLoss, ...] = ()
    """One for the named nodes together, or with `each`, one for each node whose loss is harmful."""
    unchecked_nodes: int = 0
    """With `each`: how many nodes were left out for lack of time."""
    now: float = 0.0
    version: int = 0
