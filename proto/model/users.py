"""Users: people and CI jobs who manage the cluster with a key of their own.

A user's certificate only names the user. The role, scope, expiry and keys stored here are looked up on every call.
Times are seconds since the epoch.
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

from pyswarm.proto.model.strict import Struct


class UserRole(IntEnum):
    """Each role includes the permissions of the lower ones."""

    UNSET = 0
    VIEWER = 1
    OPERATOR = 2
    ADMIN = 3


class PortRange(Struct, frozen=True, omit_defaults=True, gc=False):
    """An inclusive range of ports."""

    first: int = 0
    last: int = 0

    def __contains__(self, port: int) -> bool:
        return self.first <= port <= self.last

    def __str__(self) -> str:
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"


DEFAULT_PORTS: Final = (PortRange(30000, 32767),)


class Quota(Struct, frozen=True, omit_defaults=True, gc=False):
    """What a scope's stacks may use together, and the limits of their containers that have none. 0 means no limit."""

    tasks: int = 0
    memory_bytes: int = 0
    nano_cpus: int = 0
    disk_bytes: int = 0
    store_bytes: int = 0
    default_memory_bytes: int = 0
    default_layer_bytes: int = 0


class UserSpec(Struct, frozen=True, omit_defaults=True, gc=False):
    """`stacks` is the scope: names, or prefixes followed by `*`. Without any, the role applies to the whole cluster.

    A scoped user may also attach to the shared `networks` (names), publish `ports`, and route `domains` (host names, or
    `*.` followed by one). An `expires_at` of 0 means never. `quota` and `requires_user_namespace` apply to the
    stacks, whoever writes to them.
    """

    name: str = ""
    role: UserRole = UserRole.UNSET
    stacks: tuple[str, ...] = ()
    networks: tuple[str, ...] = ()
    ports: tuple[PortRange, ...] = ()
    domains: tuple[str, ...] = ()
    expires_at: float = 0.0
    quota: Quota | None = None
    requires_user_namespace: bool = False

    @property
    def is_scoped(self) -> bool:
        return bool(self.stacks)

    @property
    def restricts_stacks(self) -> bool:
        return self.quota is not None or self.requires_user_namespace

    @property
    def disk_quota_bytes(self) -> int:
        return 0 if self.quota is None else self.quota.disk_bytes

    @property
    def allowed_ports(self) -> tuple[PortRange, ...]:
        """The ports that a scoped user may publish."""
        return self.ports or DEFAULT_PORTS

    def has_expired(self, now: float) -> bool:
        return 0 < self.expires_at <= now


class UserKey(Struct, frozen=True, omit_defaults=True, gc=False):
    """A registered public key. `id` is its digest; `label` helps to recognize it, and is chosen by its holder."""

    id: str = ""
    label: str = ""
    added_at: float = 0.0


class Invitation(Struct, frozen=True, omit_defaults=True, gc=False):
    """The right to register one key. Only the digest of its secret is stored."""

    secret_digest: str = ""
    expires_at: float = 0.0


class User(Struct, frozen=True, omit_defaults=True, gc=False, tag="user"):
    """A user has at most one open invitation: a new one replaces it."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    spec: UserSpec = UserSpec()
    keys: tuple[UserKey, ...] = ()
    invitation: Invitation | None = None
    measured_disk_bytes: int = 0
    """What the nodes held for the scope at the last measurement, if that exceeded its disk quota; otherwise 0."""
    access_since: Mapping[str, float] = {}
    """For each entry of `spec.stacks`, or "*" without a scope: the logs of tasks created since then are the user's."""

    @property
    def exceeds_disk_quota(self) -> bool:
        return 0 < self.spec.disk_quota_bytes < self.measured_disk_bytes

    def has_key(self, key_id: str) -> bool:
        return any(key.id == key_id for key in self.keys)


class RemovedUser(Struct, frozen=True, omit_defaults=True, gc=False, tag="removed_user"):
    """The name and keys of a removed user, for the audit records of later attempts. It has the user's id."""

    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    key_ids: tuple[str, ...] = ()
