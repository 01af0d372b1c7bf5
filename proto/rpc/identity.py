"""The identity of an RPC's caller, established from the peer's certificate or the local unix socket."""

from collections.abc import Callable
from contextvars import ContextVar
from math import inf

from msgspec import Struct

from pyswarm.proto.model.states import Role

FORWARDED_KEY = "pyswarm-forwarded"
"""Metadata of a call that a manager passes on to the leader: it may not be passed on again."""

CALLER_KEY = "pyswarm-caller-bin"
"""Metadata with the original caller of a forwarded call (msgpack); believed from managers only."""


class Caller(Struct, frozen=True):
    """`is_local` means the administrator on the node's unix socket. `peer` is for messages only.

    `issued_at` and `expires_at` bound the caller's certificate, in seconds since the epoch. A stream that may outlive
    the certificate has to check that itself.
    """

    node_id: str = ""
    role: Role = Role.UNSET
    cluster_id: str = ""
    is_local: bool = False
    peer: str = ""
    expires_at: float = inf
    issued_at: float = 0.0


Check = Callable[[], None]
"""Raises PermissionDenied if the call's caller is no longer authorized."""


def _no_gate() -> None:
    """The default check: no gate admitted the caller, so there is nothing to recheck."""


_caller: ContextVar[Caller] = ContextVar("caller")
_check: ContextVar[Check] = ContextVar("check", default=_no_gate)


def current_caller() -> Caller:
    """Return who made the call being served. Raises LookupError outside a call."""
    return _caller.get()


def check_caller() -> None:
    """Raise PermissionDenied if the caller is no longer authorized. For long-running streams."""
    _check.get()()


def set_caller(caller: Caller, check: Check = _no_gate) -> None:
    _caller.set(caller)
    _check.set(check)
