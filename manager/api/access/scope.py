"""A scope: the stacks that a user is limited to, with their names, shared networks and ports (pure).

An object belongs to the stack in its label, and a volume to its recorded owner. For objects that do not exist yet, a
scope also covers names that start with `STACK_`. Two stacks whose names overlap in this way cannot be kept apart.
"""

from collections.abc import Iterator

from msgspec import Struct

from pyswarm.manager.core.ownership.references import Dependent
from pyswarm.manager.core.ownership.volume_owners import owning_stacks
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import STACK_LABEL, Config, Network, Revision, Secret, Service
from pyswarm.proto.model.releases import Release, Stack, name_of_stack
from pyswarm.proto.model.users import PortRange, User, UserSpec

Labelled = Service | Secret | Config | Network


class Scope(Struct, frozen=True):
    """`stacks` are names, or prefixes followed by `*`. `networks` are the names of shared networks."""

    stacks: tuple[str, ...]
    networks: tuple[str, ...] = ()
    ports: tuple[PortRange, ...] = ()
    domains: tuple[str, ...] = ()

    @classmethod
    def of(cls, spec: UserSpec) -> "Scope":
        return cls(spec.stacks, spec.networks, spec.allowed_ports, spec.domains)

    def has_stack(self, stack: str) -> bool:
        return bool(stack) and any(
            stack.startswith(entry[:-1]) if entry.endswith("*") else stack == entry for entry in self.stacks
        )

    def has_name(self, name: str) -> bool:
        """Whether a name starts with `STACK_` for one of the stacks. An existing object's label is not checked."""
        return any(
            name.startswith(prefix) and (not stack.endswith("*") or "_" in name[len(prefix) :])
            for stack, prefix in zip(self.stacks, self.prefixes(), strict=True)
        )

    def has_service(self, snapshot: Snapshot, name: str) -> bool:
        """Whether the service of this name is in the stacks, or could be created in them."""
        return self.has_name(name) and ((service := snapshot.service_by_name(name)) is None or self.owns(service))

    def has_volume(self, snapshot: Snapshot, name: str) -> bool:
        """Whether a volume has one of the stacks' names, and is not known to belong elsewhere."""
        return self.has_name(name) and all(map(self.has_stack, owning_stacks(snapshot, name)))

    def has_dependent(self, snapshot: Snapshot, dependent: Dependent) -> bool:
        """Whether a dependent is a stack or service in the scope. A removed service may be known only by its name."""
        holder, spec = dependent.holder, dependent.spec
        if spec is None:
            return isinstance(holder, Stack | Release) and self.has_stack(name_of_stack(holder))
        stack = spec.labels.get(STACK_LABEL)
        if isinstance(holder, Revision) and snapshot.service(holder.service_id) is None:
            return self.has_name(spec.name) and (stack is None or self.has_stack(stack))
        return self.has_stack(stack or "")

    def has_port(self, port: int) -> bool:
        return any(port in port_range for port_range in self.ports)

    def has_host(self, host: str) -> bool:
        """Whether this host may be routed. `*.DOMAIN` covers all subdomains; an empty host is never allowed."""
        return any(host.endswith(name[1:]) if name.startswith("*.") else host == name for name in self.domains)

    def shares_network(self, name: str) -> bool:
        return any(name.casefold() == network.casefold() for network in self.networks)

    def owns(self, subject: Labelled) -> bool:
        return self.has_stack(stack_of(subject))

    def can_see(self, subject: Labelled) -> bool:
        return self.owns(subject) or (isinstance(subject, Network) and self.shares_network(subject.spec.name))

    def collides_with(self, stack: str) -> bool:
        """Whether this stack is outside the scope, but could have the same names as one inside: `shop` and `shop_x`."""
        other = f"{stack}_".casefold()
        prefixes = (prefix.casefold() for prefix in self.prefixes())
        return not self.has_stack(stack) and any(other.startswith(p) or p.startswith(other) for p in prefixes)

    def prefixes(self) -> Iterator[str]:
        return (stack[:-1] if stack.endswith("*") else f"{stack}_" for stack in self.stacks)


def stack_of(subject: Labelled) -> str:
    return subject.spec.labels.get(STACK_LABEL, "")


def existing_stacks(snapshot: Snapshot) -> set[str]:
    """Return the names of all stacks. Docker's CLI deploys them service by service, without a `Stack` record."""
    return ({stack.id for stack in snapshot.stacks()} | {service.stack for service in snapshot.services()}) - {""}


def check_scope(snapshot: Snapshot, spec: UserSpec) -> None:
    """Raise FailedPrecondition if a user's scope would collide with a stack, or with another user's scope."""
    if not spec.is_scoped:
        return
    scope = Scope.of(spec)
    remedy = "Add that stack to the scope, or use stack names of which none is a prefix of another."
    for stack in sorted(existing_stacks(snapshot)):
        if scope.collides_with(stack):
            raise FailedPrecondition(
                f"the scope {', '.join(spec.stacks)} would cover names and volumes of stack {stack}", remedy=remedy
            )
    for other in _scoped_users(snapshot):
        other_scope = Scope.of(other.spec)
        is_same_user = other.spec.name.casefold() == spec.name.casefold()
        if not is_same_user and (_collide(scope, other_scope) or _collide(other_scope, scope)):
            raise FailedPrecondition(
                f"the scope {', '.join(spec.stacks)} and the scope {', '.join(other_scope.stacks)} of user "
                f"{other.spec.name} would cover each other's names and volumes",
                remedy="Give both users both stacks, or use stack names of which none is a prefix of another.",
            )


def is_reserved_stack(snapshot: Snapshot, stack: str) -> bool:
    """Whether a new stack would collide with the scope of any user."""
    return any(Scope.of(user.spec).collides_with(stack) for user in _scoped_users(snapshot))


def check_new_stack(snapshot: Snapshot, stack: str) -> None:
    """Raise FailedPrecondition if a new stack's name collides with a user's scope. This applies to root too."""
    if snapshot.stack(stack) is None and is_reserved_stack(snapshot, stack):
        raise FailedPrecondition(
            f"cannot create stack {stack}: its names and volumes would overlap those of a user's scope",
            remedy="Choose a name that does not extend another stack's with an underscore: shop-x, not shop_x.",
        )


def _scoped_users(snapshot: Snapshot) -> Iterator[User]:
    return (user for user in snapshot.all(User) if user.spec.is_scoped)


def _collide(scope: Scope, other: Scope) -> bool:
    return any(scope.collides_with(stack.removesuffix("*")) for stack in other.stacks if stack != "*")
