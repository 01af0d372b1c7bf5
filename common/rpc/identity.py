"""The identity of an RPC's caller, established from the peer's certificate or the local unix socket."""

from collections.abc import Callable
from contextvars import ContextVar
from math import inf

from msgspec import Struct

from pyswarm.proto.model.states import Role
from pyswarm.proto.model.users import User

FORWARDED_KEY = "pyswarm-forwarded"
"""Marks a call that a manager has forwarded to the leader, so that it is not forwarded again."""

CALLER_KEY = "pyswarm-caller-bin"
"""Metadata with the original caller of a forwarded call (msgpack); trusted only from managers."""

USER_CERTIFICATE_KEY = "pyswarm-user-certificate-bin"
USER_PEER_KEY = "pyswarm-user-peer"
"""Metadata with which root on a manager's unix socket impersonates a user: see `user_metadata`."""


class Caller(Struct, frozen=True):
    """`is_local` means the administrator on the node's unix socket. `peer` is where the call came from.

    A user has `user_id` and `key_id`, and neither `node_id` nor `role`: no rule for nodes admits a user.

    `issued_at` and `expires_at` are the certificate's validity period, as Unix times. A stream that may outlive
    the certificate has to check that itself.
    """

    node_id: str = ""
    role: Role = Role.UNSET
    cluster_id: str = ""
    is_local: bool = False
    peer: str = ""
    expires_at: float = inf
    issued_at: float = 0.0
    user_id: str = ""
    key_id: str = ""
    via_node_id: str = ""
    """The manager that forwarded the call, if one did."""


Check = Callable[[], None]
"""Raises PermissionDenied if the caller is no longer authorized."""


def _no_check() -> None:
    """The default check, for calls that no `AuthInterceptor` admitted: there is nothing to recheck."""


_caller: ContextVar[Caller] = ContextVar("caller")
_check: ContextVar[Check] = ContextVar("check", default=_no_check)
_find_user: ContextVar[Callable[[], User] | None] = ContextVar("find_user", default=None)


def current_caller() -> Caller:
    """Return who made the call being served. Raises LookupError outside a call."""
    return _caller.get()


def is_in_call() -> bool:
    """Whether this code serves a call, as opposed to running in one of the daemon's own loops."""
    return _caller.get(None) is not None


def current_user() -> User | None:
    """Return the calling user as stored now; None for root, for nodes, and outside a call.

    Raises PermissionDenied if the user has lost access since the call began.
    """
    find_user = _find_user.get()
    return None if find_user is None else find_user()


def check_caller() -> None:
    """Raise PermissionDenied if the caller is no longer authorized. For long-running streams."""
    _check.get()()


def set_caller(caller: Caller, check: Check = _no_check, find_user: Callable[[], User] | None = None) -> None:
    assert bool(caller.user_id) == (find_user is not None), "a user without a record would be mistaken for root"
    _caller.set(caller)
    _check.set(check)
    _find_user.set(find_user)


def host_of(peer: str) -> str:
    """Return the host of HOST:PORT or of a gRPC peer, such as "ipv6:[::1]:4711"."""
    address = peer.removeprefix("ipv4:").removeprefix("ipv6:")
    if address.startswith("["):
        return address[1:].partition("]")[0]
    return address.partition(":")[0] if address.count(":") == 1 else address


def user_metadata(certificate_der: bytes, peer: str) -> tuple[tuple[str, str | bytes], ...]:
    """Return the metadata with which a call on the manager's unix socket impersonates this certificate's user.

    The sender must have verified the certificate in a TLS handshake with `peer`. Other daemons refuse such calls.
    """
    return ((USER_CERTIFICATE_KEY, certificate_der), (USER_PEER_KEY, peer))
