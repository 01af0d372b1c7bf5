"""The scheduler's state of one node: free capacity, tasks by service, host ports.

Mutable, and changed only by node_table.py. It reads no clock: the caller passes the time.
"""

from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field

from msgspec.structs import replace

from pyswarm.common.specs.affinity import parse_affinity
from pyswarm.manager.core.scheduler.generic_resources import GenericResourcePool
from pyswarm.manager.core.scheduler.kept_rooms import KeptRooms
from pyswarm.manager.core.scheduler.penalties import Penalties
from pyswarm.manager.core.tasks.rooms import host_ports, room_of, scalar_amounts
from pyswarm.proto.model.conditions import Severity
from pyswarm.proto.model.objects import Node, Revision
from pyswarm.proto.model.resources import NO_RESOURCES, GenericResource, Resources
from pyswarm.proto.model.spec import reservations_of

_UNLIMITED = 2**63

Rank = tuple[bool, int, int, str]
"""(has recent failures, active tasks of the service, all active tasks, node id)."""


@dataclass(slots=True)
class NodeInfo:
    node: Node
    free: Resources
    active_total: int = 0
    tasks_of_service: dict[str, int] = field(default_factory=dict)
    """Tasks that hold resources here, including those that are stopping. The filters use these counts."""
    stopping_of_service: dict[str, int] = field(default_factory=dict)
    """The subset of those tasks that are stopping. Spreading ignores them."""
    host_ports: Counter[tuple[int, str]] = field(default_factory=Counter)
    generic: GenericResourcePool | None = None
    """The node's free generic resources, or None if it has none."""
    anti_affinities: Counter[str] = field(default_factory=Counter)
    """The anti-affinities of its tasks, which new tasks must also respect."""
    encrypted: Container[str] = ()
    """Ids of the networks that are encrypted: one set for all nodes."""
    cluster_images: Container[str] = field(default=(), compare=False)
    """Ids of the images that the cluster stores, which Engine nodes cannot fetch: one set for all nodes."""
    tolerated: Callable[[Revision], Severity] = field(default=lambda _: Severity.NONE, compare=False, repr=False)
    """The severity of node conditions that a revision's tasks must tolerate; it depends on the other nodes."""
    penalties: Penalties = field(default_factory=Penalties, compare=False)
    rooms: KeptRooms = field(default_factory=KeptRooms, compare=False)
    """Like `penalties`, shared by all nodes. `free` and `host_ports` do not count the kept room."""
    own_id_set: frozenset[str] = field(init=False, compare=False, repr=False)
    """A set that contains only this node's id."""

    def __post_init__(self) -> None:
        self.own_id_set = frozenset((self.node.id,))

    def take(
        self, service_id: str, revision: Revision, units: tuple[GenericResource, ...] = (), *, is_active: bool = True
    ) -> None:
        template = revision.task_template
        if (requested := reservations_of(template)) != NO_RESOURCES:
            self.free -= requested
        self.tasks_of_service[service_id] = self.tasks_of_service.get(service_id, 0) + 1
        if is_active:
            self.active_total += 1
        else:
            self.stopping_of_service[service_id] = self.stopping_of_service.get(service_id, 0) + 1
        if revision.ports:
            self.host_ports.update(host_ports(revision.ports))
        if units and self.generic is not None:
            self.generic.take(units)
        if template.placement.affinities:
            self.anti_affinities.update(anti_affinities_of(revision))

    def release(
        self, service_id: str, revision: Revision, units: tuple[GenericResource, ...] = (), *, is_active: bool = True
    ) -> None:
        if units and self.generic is not None:
            self.generic.release(units)
        if revision.task_template.placement.affinities:
            self.anti_affinities.subtract(anti_affinities_of(revision))
            self.anti_affinities = +self.anti_affinities
        self.free += reservations_of(revision.task_template)
        _decrement(self.tasks_of_service, service_id)
        if is_active:
            self.active_total -= 1
        else:
            _decrement(self.stopping_of_service, service_id)
        if revision.ports:
            self.host_ports.subtract(host_ports(revision.ports))

    def is_failing(self, revision_id: str, now: float) -> bool:
        return bool(self.penalties.failure_times) and self.penalties.ranks_last(self.node.id, revision_id, now)

    def has_failed_start(self, revision_id: str, now: float) -> bool:
        return revision_id in self.penalties.revisions and self.penalties.has_failed(self.node.id, revision_id, now)

    def active_of_service(self, service_id: str) -> int:
        """Return how many tasks of a service are on this node and not stopping."""
        return self.tasks_of_service.get(service_id, 0) - self.stopping_of_service.get(service_id, 0)

    def rank(self, service_id: str, revision_id: str, now: float, other_members: int = 0) -> Rank:
        """Return the node's sort key: nodes without failures first, then by tasks of this service, all tasks and id.

        `other_members` is how many tasks the other services of its member group have here. They count like its own.
        """
        return (
            self.is_failing(revision_id, now),
            self.active_of_service(service_id) + other_members + self.has_failed_start(revision_id, now),
            self.active_total,
            self.node.id,
        )

    @property
    def fullness(self) -> float:
        """The share of the node that is reserved: of CPUs or of memory, whichever is more."""
        capacity = capacity_of(self.node)
        cpus = 1 - self.free.nano_cpus / capacity.nano_cpus if capacity.nano_cpus else 0.0
        memory = 1 - self.free.memory_bytes / capacity.memory_bytes if capacity.memory_bytes else 0.0
        return max(cpus, memory)

    def uses(self, port: tuple[int, str]) -> bool:
        return self.host_ports[port] > 0

    def free_amount(self, name: str) -> int:
        """Return how much of one resource of a `Room` no task holds."""
        category, _, kind = name.partition(" ")
        if category == "generic":
            return 0 if self.generic is None else self.generic.left(kind)
        if category == "port":
            number, _, protocol = kind.partition("/")
            return int(not self.uses((int(number), protocol)))
        if name == "pids" and not self.node.description.resources.pids:
            return _UNLIMITED
        return scalar_amounts(self.free)[name]

    def kept_for_others(self, revision: Revision) -> list[str]:
        """Return the resources of which a task would need some of what is kept for other slots."""
        kept = self.rooms.kept_from(revision.service_id, self.node.id)
        if not kept:
            return []
        needed = room_of(revision).items()
        return [name for name, amount in needed if name in kept and amount > self.free_amount(name) - kept[name]]


def capacity_of(node: Node) -> Resources:
    """Return what tasks may reserve on a node: its allocatable resources, or all of them if it reports none."""
    total, allocatable = node.description.resources, node.description.allocatable
    return total if allocatable is None else replace(allocatable, generic=total.generic)


def _decrement(counts: dict[str, int], key: str) -> None:
    counts[key] -= 1
    if not counts[key]:
        del counts[key]


def anti_affinities_of(revision: Revision) -> set[str]:
    """Return the rules with which a placed task keeps others away.

    One that names its own service is left to the new task's revision, so that it ends when the service drops it.
    """
    rules = {text: parse_affinity(text) for text in revision.task_template.placement.affinities}
    return {
        text for text, rule in rules.items() if not rule.is_near and (rule.label or rule.value != revision.service_name)
    }
