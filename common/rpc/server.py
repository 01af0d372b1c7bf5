"""Build a daemon's gRPC servers, with one interceptor (`AuthInterceptor`) that authorizes every call.

There are three kinds of listener (`ListenerKind`): MUTUAL (requires a client certificate of this cluster), BOOTSTRAP
(anonymous, over TLS that authenticates the server) and LOCAL (a unix socket that only the administrator can open). The
interceptor derives the caller's identity from the connection, checks it against the method's rule, and converts a
servicer's exceptions to a status. A user is also looked up in the cluster's state (user_gate.py).
"""

import asyncio
import enum
import errno
import os
import socket
from collections import Counter
from collections.abc import AsyncIterable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import grpc
import grpc.aio
import msgspec
from google.protobuf.message import DecodeError

from pyswarm.common.clock import SYSTEM_CLOCK, Clock
from pyswarm.common.daemon.socket_access import copy_group_access
from pyswarm.common.log import get_logger
from pyswarm.common.rpc.access import CLOSED, Rule, rule_of
from pyswarm.common.rpc.handlers import ReportedRefusal, wrap
from pyswarm.common.rpc.identity import (
    CALLER_KEY,
    FORWARDED_KEY,
    USER_CERTIFICATE_KEY,
    USER_PEER_KEY,
    Caller,
    Check,
    current_caller,
    set_caller,
)
from pyswarm.common.rpc.limits import FLOW_CONTROL_OPTIONS, MESSAGE_MAX_BYTES, NO_LIMIT
from pyswarm.common.rpc.user_gate import UserDirectory, admit_user
from pyswarm.common.rules.tasks.node_faults import node_condition_of
from pyswarm.proto.codec.errors import NODE_CONDITION_KEY, to_status
from pyswarm.proto.errors import (
    DISK_FULL_REMEDY,
    FailedPrecondition,
    Internal,
    PermissionDenied,
    Reason,
    ResourceExhausted,
    SwarmError,
    Unavailable,
    removed_caller,
)
from pyswarm.proto.model.states import Role

log = get_logger(__name__)

OPTIONS: tuple[tuple[str, Any], ...] = (
    ("grpc.max_receive_message_length", MESSAGE_MAX_BYTES),
    ("grpc.max_send_message_length", NO_LIMIT),
    *FLOW_CONTROL_OPTIONS,
    # Keepalives only detect vanished clients. Node sessions have their own heartbeats, and there are thousands.
    ("grpc.keepalive_time_ms", 60_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # Clients ping every 10 s (client.py), older ones every 5 s; one that comes a little early is not cut off.
    ("grpc.http2.min_ping_interval_without_data_ms", 2_500),
    # A client that connects and sends nothing is disconnected.
    ("grpc.server_handshake_timeout_ms", 10_000),
    # Fail if another daemon holds the port, instead of silently sharing it.
    ("grpc.so_reuseport", 0),
)

STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}

AddServicer = Callable[[Any], None]
"""Registers a servicer with a server: `lambda server: add_XServicer_to_server(servicer, server)`."""


class ListenerKind(enum.Enum):
    MUTUAL = "mutual"
    BOOTSTRAP = "bootstrap"
    LOCAL = "local"


OnRefused = Callable[[Caller | None, str, PermissionDenied, object], None]
"""Called for each refusal by this daemon, with the caller (if known), the method, the error and the request. The
request may be serialized. For a stream it is the first message, or None.
"""

FIRST_MESSAGE_SECONDS = 0.5
"""How long the interceptor waits for the first message of a refused user's stream, in order to report it."""


class _CallRefused(Exception):
    """Carries the interceptor's refusal to the handler, where the request is available."""

    def __init__(self, caller: Caller, error: PermissionDenied) -> None:
        super().__init__(error.message)
        self.caller = caller
        self.error = error


class AuthInterceptor(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """The one interceptor that decides who may call: deny by default. Without `users`, it refuses all users.

    `check_root` raises PermissionDenied for a certificate (PEM) whose root is no longer trusted: a connection may
    outlive the root that its handshake was verified with. `statuses` counts finished calls by gRPC status number.
    """

    def __init__(
        self,
        listener: ListenerKind,
        *,
        cluster_id: str = "",
        is_blacklisted: Callable[[str], bool] = lambda _: False,
        check_root: Callable[[bytes], None] = lambda _: None,
        users: UserDirectory | None = None,
        on_refused: OnRefused | None = None,
        statuses: Counter[int] | None = None,
        clock: Clock = SYSTEM_CLOCK,
    ) -> None:
        self._listener = listener
        self._cluster_id = cluster_id
        self._is_blacklisted = is_blacklisted
        self._check_root = check_root
        self._users = users
        self._on_refused = on_refused
        self._statuses: Counter[int] = Counter() if statuses is None else statuses
        self._clock = clock
        # The original and the wrapped handler by method, so that each is wrapped only once.
        self._wrapped: dict[str, tuple[Any, Any]] = {}

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        method: str = details.method
        handler = await continuation(details)
        if handler is None:
            # Not cached: a client may call any number of method names.
            return self._with_auth(method, _UNKNOWN_METHOD)
        cached, wrapped = self._wrapped.get(method, (None, None))
        if cached is not handler:
            wrapped = self._with_auth(method, handler)
            self._wrapped[method] = (handler, wrapped)
        return wrapped

    def _with_auth(self, method: str, handler: Any) -> Any:
        async def failed(request: Any, context: Any, error: Exception) -> None:
            if isinstance(error, _CallRefused):
                await self._report_refusal(error, method, request)
                error = error.error
            elif isinstance(error, ReportedRefusal):
                error = error.error
            elif isinstance(error, PermissionDenied) and self._on_refused is not None:
                self._on_refused(current_caller(), method, error, None if handler.request_streaming else request)
            code, details, metadata = _status_of(method, error, is_local=self._listener is ListenerKind.LOCAL)
            self._statuses[code] += 1
            await context.abort(STATUS_CODES[code], details, metadata)

        def succeeded() -> None:
            self._statuses[0] += 1

        # A session's requests are nearly all heartbeats, which are too small and too many for a task each.
        may_be_large, before = method != "/pyswarm.v1.Dispatcher/Session", partial(self._authorize, method)
        return wrap(handler, before=before, succeeded=succeeded, failed=failed, may_be_large=may_be_large)

    async def _authorize(self, method: str, context: Any) -> tuple[Check, bool]:
        """Authorize the call and set its caller. Return a function that rechecks access, and whether to poll it."""
        peer = unquote(str(context.peer()))
        caller = find_user = None
        try:
            direct_caller, certificate_pem = self._peer_identity(context, peer)
            caller = direct_caller  # if the next step fails, the refusal names the direct caller
            caller = self._original_caller(direct_caller, context)
            self._check_certificates(caller, direct_caller, certificate_pem)
            rule = rule_of(method)
            if caller is not None and caller.user_id and self._users is not None and rule != CLOSED:
                find_user = await admit_user(caller, rule, self._users, self._clock)
            elif not rule.admits(caller):
                raise _access_denied(caller, rule)
        except PermissionDenied as error:
            log.warning("call refused", method=method, peer=peer, listener=self._listener.value, reason=error.message)
            raise _CallRefused(caller or Caller(peer=peer), error) from error

        def check() -> None:
            try:
                self._check_certificates(caller, direct_caller, certificate_pem)
                if find_user is not None:
                    find_user()
            except PermissionDenied as error:
                log.warning("call ended", method=method, peer=peer, listener=self._listener.value, reason=error.message)
                raise

        set_caller(caller or Caller(peer=peer), check, find_user)
        return check, find_user is not None

    async def _report_refusal(self, refusal: _CallRefused, method: str, request: Any) -> None:
        if self._on_refused is None:
            return
        first = None if isinstance(request, AsyncIterable) else request
        try:
            if first is None and refusal.caller.user_id:
                with suppress(TimeoutError, DecodeError):
                    async with asyncio.timeout(FIRST_MESSAGE_SECONDS):
                        first = await anext(aiter(request), None)
        finally:
            # Report the refusal even if the caller cancels the call meanwhile.
            self._on_refused(refusal.caller, method, refusal.error, first)

    def _peer_identity(self, context: Any, peer: str) -> tuple[Caller | None, bytes]:
        """Return who is at the other end of the connection, and its certificate if it has one."""
        if self._listener is ListenerKind.LOCAL:
            for key, _ in context.invocation_metadata():
                if key in (USER_CERTIFICATE_KEY, USER_PEER_KEY):
                    return self._impersonated_user(dict(context.invocation_metadata()))
            return Caller(is_local=True, peer=peer, cluster_id=self._cluster_id), b""
        if self._listener is ListenerKind.BOOTSTRAP:
            return None, b""
        certificates = context.auth_context().get("x509_pem_cert")
        if not certificates:
            raise PermissionDenied("the caller presented no certificate")
        # Imported lazily: the runtime never sees a certificate, and the library takes 3 MB.
        from pyswarm.common.rpc.certificate_callers import caller_of

        return caller_of(certificates[0], peer), certificates[0]

    def _impersonated_user(self, metadata: Mapping[str, Any]) -> tuple[Caller, bytes]:
        """Return the user whom root impersonates (`user_metadata`). On error, refuse: never run as root."""
        if self._users is None:
            raise PermissionDenied(
                "this daemon is not a manager, so it cannot act for a user", remedy="Connect to a manager."
            )
        from pyswarm.common.rpc.certificate_callers import user_caller_of

        return user_caller_of(metadata.get(USER_CERTIFICATE_KEY, b""), metadata.get(USER_PEER_KEY, ""))

    def _original_caller(self, direct_caller: Caller | None, context: Any) -> Caller | None:
        """Return the original caller, to whom the rule applies if a manager has forwarded the call."""
        if direct_caller is None or direct_caller.role is not Role.MANAGER:
            return direct_caller
        metadata = dict(context.invocation_metadata())
        if FORWARDED_KEY not in metadata or CALLER_KEY not in metadata:
            return direct_caller
        # Check the peer before reading its claim: a removed manager must not get refusals recorded under another name.
        self._check_peer(direct_caller, b"", is_forwarding=True)
        try:
            caller = msgspec.msgpack.decode(metadata[CALLER_KEY], type=Caller)
        except msgspec.MsgspecError as error:
            raise PermissionDenied(f"failed to decode the forwarded caller's identity: {error}") from error
        return msgspec.structs.replace(caller, via_node_id=direct_caller.node_id)

    def _check_certificates(self, caller: Caller | None, direct_caller: Caller | None, certificate_pem: bytes) -> None:
        """Check the peer, whose certificate is given, and the caller whose call it may be forwarding."""
        self._check_peer(direct_caller, certificate_pem, is_forwarding=caller is not direct_caller)
        if caller is not direct_caller:
            self._check_membership(caller)

    def _check_peer(self, peer: Caller | None, certificate_pem: bytes, *, is_forwarding: bool) -> None:
        try:
            self._check_membership(peer)
            if certificate_pem:
                self._check_root(certificate_pem)
        except PermissionDenied as error:
            if is_forwarding and error.reason in (Reason.ROOT_RETIRED, Reason.CERTIFICATE_EXPIRED):
                # The original caller is not at fault, and should retry.
                raise Unavailable(f"the forwarding manager was refused: {error.message}") from error
            raise

    def _check_membership(self, caller: Caller | None) -> None:
        """Raise PermissionDenied for a certificate that is foreign or no longer valid in this cluster."""
        if caller is None or caller.is_local:
            return
        # A connection may outlive the certificate that opened it, and a removed node stays on the blacklist only until
        # its certificate expires.
        if self._clock.now() > caller.expires_at:
            if caller.user_id:
                raise PermissionDenied(
                    "the user's certificate has expired", remedy="Run the command again to renew it."
                )
            raise PermissionDenied(
                f"the certificate of node {caller.node_id} has expired",
                remedy="Renew it, or join the node again.",
                reason=Reason.CERTIFICATE_EXPIRED,
            )
        if self._cluster_id and caller.cluster_id != self._cluster_id:
            raise PermissionDenied(f"the certificate belongs to cluster {caller.cluster_id}, not {self._cluster_id}")
        if self._is_blacklisted(caller.node_id):
            raise removed_caller(caller.node_id)


def _access_denied(caller: Caller | None, rule: Rule) -> PermissionDenied:
    return PermissionDenied(
        f"{_describe_caller(caller)} may not make this request: it is open to {rule}",
        remedy="Run the command on a manager." if caller and caller.role is Role.WORKER else "",
        reason=Reason.UNKNOWN_METHOD if rule == CLOSED else "",
    )


def _describe_caller(caller: Caller | None) -> str:
    if caller is None:
        return "a caller without a certificate"
    if caller.user_id:
        return "a user"
    return "the local administrator" if caller.is_local else f"a {caller.role.name.lower()}"


async def _no_such_method(_request: Any, _context: Any) -> None:
    """Reached by callers whom the method's rule admits: the protocol has the method, but this listener does not."""
    raise PermissionDenied("this daemon does not serve the method", reason=Reason.UNKNOWN_METHOD)


_UNKNOWN_METHOD = grpc.stream_unary_rpc_method_handler(_no_such_method)
"""The handler for every unknown method. It admits no caller, so outsiders cannot learn which methods exist."""


def _unexpected_error(method: str, error: Exception) -> SwarmError:
    """Convert an unexpected exception. A full disk can fail any call that writes, so it is not an internal error."""
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        where = f"the disk of {error.filename}" if error.filename else "the node's disk (`pyswarm info` there names it)"
        return ResourceExhausted(f"no space left on {where}", remedy=DISK_FULL_REMEDY)
    return Internal(f"{type(error).__name__} in {method}: {error}")


def _status_of(
    method: str, error: Exception, *, is_local: bool
) -> tuple[int, str, tuple[tuple[str, str | bytes], ...]]:
    """Return the status with which to abort a call, as `to_status` does. Raises `error` if the call is aborted."""
    if isinstance(error, grpc.aio.AbortError):
        raise error
    # A caller on another node must not mistake this node's full disk for its own.
    node_condition = node_condition_of(error) if is_local else ""
    if not isinstance(error, SwarmError):
        log.exception("call failed", method=method)
        error = _unexpected_error(method, error)
    code, details, metadata = to_status(error)
    if node_condition:
        metadata += ((NODE_CONDITION_KEY, node_condition),)
    return code, details, metadata


def build_server(
    auth_interceptor: AuthInterceptor, add_servicers: Sequence[AddServicer], *, interceptors: Sequence[Any] = ()
) -> grpc.aio.Server:
    """Return a server that runs the auth interceptor, then `interceptors`. The caller adds ports and starts it."""
    server = grpc.aio.server(interceptors=[auth_interceptor, *interceptors], options=OPTIONS)
    for add in add_servicers:
        add(_GenericHandlersOnly(server))
    return server


class _GenericHandlersOnly:
    """A server proxy that registers only generic handlers, which are looked up by name and awaited together.

    Generated code also registers each method. grpc.aio awaits each registered method in its own task, and passes all of
    them to `asyncio.wait` again for every call (`_server_main_loop`, server.pyx.pxi). A manager has fifty.
    """

    def __init__(self, server: grpc.aio.Server) -> None:
        self._server = server

    def add_generic_rpc_handlers(self, handlers: Sequence[Any]) -> None:
        self._server.add_generic_rpc_handlers(handlers)

    def add_registered_method_handlers(self, service_name: str, handlers: Mapping[str, Any]) -> None:
        """Do nothing: the generic handlers already cover these methods."""


def add_secure_port(server: grpc.aio.Server, address: str, credentials: grpc.ServerCredentials) -> int:
    """Listen on `address`; return the port. Raises SwarmError naming the address if binding fails."""
    try:
        with _block_dual_stack(address):
            return server.add_secure_port(address, credentials)
    except RuntimeError as error:
        raise FailedPrecondition(
            f"cannot listen on {address}: {error}", remedy="Is another daemon on this port? `ss -ltnp` shows it."
        ) from error


@contextmanager
def _block_dual_stack(address: str) -> Iterator[None]:
    """Keep gRPC from also listening on IPv6 when given 0.0.0.0, which would bypass an IPv4-only firewall.

    gRPC treats every wildcard as "any address of any family". It tries the dual-stack `::` first, and falls back to
    0.0.0.0 if that fails: `ListenerContainerAddWildcardAddresses` in posix_engine_listener_utils.cc.
    """
    host, _, port = address.rpartition(":")
    with ExitStack() as stack:
        if host == "0.0.0.0":
            # Fails if IPv6 is off or another program has the IPv6 port. gRPC then cannot bind it either.
            with suppress(OSError):
                holder = stack.enter_context(socket.socket(socket.AF_INET6, socket.SOCK_STREAM))
                holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                # gRPC sets this too. Without it, connections in TIME_WAIT would block this socket but not gRPC's.
                holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                holder.bind(("::", int(port)))
                # With SO_REUSEADDR, only a listening socket keeps others from binding.
                holder.listen(1)
        yield


async def serve_unix(
    path: Path,
    add_servicers: Sequence[AddServicer],
    *,
    cluster_id: str = "",
    interceptors: Sequence[Any] = (),
    auth_interceptor: AuthInterceptor | None = None,
    group_from: Path | None = None,
) -> grpc.aio.Server:
    """Start and return a server on a unix socket for its owner, and for the group that may open `group_from`.

    The socket appears under its name only once it answers: its existence means readiness. `auth_interceptor` replaces
    the default auth interceptor, and must also have the listener kind LOCAL.
    """
    path.parent.mkdir(parents=True, exist_ok=True)
    auth_interceptor = auth_interceptor or AuthInterceptor(ListenerKind.LOCAL, cluster_id=cluster_id)
    server = build_server(auth_interceptor, add_servicers, interceptors=interceptors)
    temporary = path.with_suffix(".starting")
    temporary.unlink(missing_ok=True)
    old_umask = os.umask(0o177)
    try:
        server.add_insecure_port(f"unix:{temporary}")
    except RuntimeError as error:
        raise FailedPrecondition(
            f"cannot listen on {path}: {error}",
            remedy="The directory must be writable, and the whole path shorter than 100 characters.",
        ) from error
    finally:
        os.umask(old_umask)
    await server.start()
    os.chmod(temporary, 0o600)
    if group_from is not None:
        copy_group_access(temporary, source=group_from)
    os.rename(temporary, path)
    if group_from is not None:
        copy_group_access(path, source=group_from)  # pyswarmd applies a change only to the final name
    return server
