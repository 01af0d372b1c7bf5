"""Connect to a manager as a context's user: renew the certificate when needed, and learn the managers and roots."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

import grpc.aio

from pyswarm.cli.contexts.addresses import Address
from pyswarm.cli.contexts.bootstrap import certify, learn_cluster
from pyswarm.cli.contexts.certificates import Renewal, renewal_need, validity_of
from pyswarm.cli.contexts.dialer import Connection, Dialer, NoManagerAnswered, TimedOut
from pyswarm.cli.contexts.labs import lab_command
from pyswarm.cli.contexts.ssh import LOGIN_SECONDS, SshLoginFailed
from pyswarm.cli.contexts.store import Context
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.cli.view.cluster.contexts import format_date
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.rpc.tls import Certificates, channel_credentials
from pyswarm.common.rpc.tls_reasons import tls_reason
from pyswarm.proto.errors import FailedPrecondition, NoLeader, PermissionDenied, SwarmError, Unreachable
from pyswarm.proto.v1 import users_pb2

EXPIRY_WARNING_SECONDS: Final = 14 * 86400.0
SWITCH_SECONDS_MAX: Final = 0.5
"""How long a client that is already connected tries to switch to another manager."""
_UNTRUSTED: Final = tls_reason("TLS handshake: CERTIFICATE_VERIFY_FAILED")


class EarlyRead:
    """A read that waits for a connection. It is sent together with the connector's `WhoAmI`, which saves a round trip.

    It goes to every manager that is tried, and only the response of the one that accepts the user counts.
    """

    def __init__(self, send: Callable[[Connection], Awaitable[Any]]) -> None:
        self._send = send
        self._outcomes: dict[Connection, asyncio.Task[Any]] = {}

    def start(self, connection: Connection, dialer: Dialer) -> None:
        self._outcomes[connection] = dialer.run_in_background(self._outcome(connection))

    async def response(self, connection: Connection) -> Any:
        """Return the response on this connection, and send the read now if necessary. Raises SwarmError."""
        task = self._outcomes.pop(connection, None)
        # A read that has already timed out may have spent its time waiting for an ssh login.
        if task is None or (task.done() and isinstance(task.result(), Unreachable)):
            return await self._send(connection)
        if isinstance(outcome := await task, SwarmError):
            raise outcome
        return outcome

    async def _outcome(self, connection: Connection) -> Any:
        try:
            return await self._send(connection)
        except SwarmError as error:
            return error


class Connector:
    def __init__(self, context: Context, dialer: Dialer) -> None:
        self.context = context
        self._early_reads: set[EarlyRead] = set()
        self._dialer = dialer

    async def connect(self, *, try_last: Address | None = None, excluded: Collection[Address] = ()) -> Connection:
        """Return a connection to a manager that has accepted the user. `try_last` is tried after the others.

        Raises Unavailable, PermissionDenied, and FailedPrecondition if the managers' root is not the context's.
        """
        try:
            is_renewed = await self.renew_if_due()
            addresses = sorted((a for a in self.context.addresses if a not in excluded), key=lambda a: a == try_last)
            try:
                return await self._first_to_accept(addresses)
            except NoManagerAnswered as error:
                if not await self._renew_after(error, is_renewed=is_renewed):
                    raise
            return await self._first_to_accept(addresses)
        except NoManagerAnswered as error:
            raise explain_failure(self.context, error) from None

    @contextmanager
    def sending_early(self, read: EarlyRead | None) -> Iterator[None]:
        """Send the read, if there is one, on each connection that is opened during the block."""
        reads = {read} if read else set()
        self._early_reads |= reads
        try:
            yield
        finally:
            self._early_reads -= reads

    async def connect_to_other(self, address: Address) -> Connection | None:
        """Return a connection to any other manager, or None. Always None over ssh, where a second login may prompt."""
        others = [other for other in self.context.addresses if other != address]
        if others and self.context.via is None:
            with suppress(NoManagerAnswered, TimeoutError):
                async with time_limit(SWITCH_SECONDS_MAX):
                    return await self._first_to_accept(others)
        return None

    async def renew_if_due(self, *, early: bool = False) -> bool:
        """Return whether the certificate was renewed. Raises SwarmError only if the old one cannot be used."""
        context, now = self.context, SYSTEM_CLOCK.now()
        need = renewal_need(
            context.learned.certificate_pem,
            key_pem=context.key_pem,
            roots_pem=context.roots_pem,
            failed_at=context.learned.renewal_failed_at,
            now=now,
        )
        if need is Renewal.NOT_DUE and not early:
            return False
        try:
            await certify(self._dialer, context)
        except SwarmError as error:
            if need is Renewal.REQUIRED or isinstance(error, PermissionDenied | SshLoginFailed):
                raise
            context.learn(renewal_failed_at=now)
            expiry = format_date(validity_of(context.learned.certificate_pem)[1])
            context.selected.warn(
                f"failed to renew the certificate for {context.selected}, which expires on {expiry}: {error.message}"
            )
            return False
        return True

    def watch_cluster_contact(self, connection: Connection) -> None:
        """Follow changes of the roots while a long command runs, so that it can reconnect after a root rotation."""

        async def follow() -> None:
            with suppress(SwarmError):  # the command's own call fails too, and reports it
                stub = service_stub(connection.channel, users_pb2, "Users")
                async for identity in stub.WatchCaller(users_pb2.WhoAmIRequest()):
                    learn_cluster(self.context, identity.cluster, identity.user, connection.address)

        self._dialer.run_in_background(follow())

    async def _first_to_accept(self, addresses: list[Address]) -> Connection:
        context = self.context
        pems = (context.roots_pem, context.learned.certificate_pem, context.key_pem)
        credentials = channel_credentials(lambda: Certificates(*(pem.encode() for pem in pems)))

        async def who_am_i(connection: Connection) -> users_pb2.WhoAmIResponse:
            stub = service_stub(connection.open_channel(credentials), users_pb2, "Users")
            for read in self._early_reads:
                read.start(connection, self._dialer)
            response: users_pb2.WhoAmIResponse = await stub.WhoAmI(users_pb2.WhoAmIRequest(), timeout=2 * LOGIN_SECONDS)
            return response

        connection, identity = await self._dialer.dial_first(addresses, who_am_i)
        learn_cluster(context, identity.cluster, identity.user, connection.address)
        if warning := expiry_warning(identity.user.spec.name, identity.user.spec.expires_at, now=identity.time):
            context.selected.warn(warning)
        return connection

    async def _renew_after(self, failure: NoManagerAnswered, *, is_renewed: bool) -> bool:
        """Return whether another attempt may succeed, after asking the leader for a new certificate.

        A manager that no longer trusts the certificate's root just closes the connection, which looks the same as a
        manager that is down. Also, a follower may not yet know a key that was just registered.
        """
        errors = failure.failures.values()
        if all(isinstance(error, TimedOut) or _is_untrusted(error) for error in errors):
            return False
        if any(isinstance(error, NoLeader) for error in errors):
            return False
        is_refused = any(isinstance(error, PermissionDenied) for error in errors)
        if is_renewed and not is_refused:
            return False
        try:
            await certify(self._dialer, self.context)
        except SwarmError as error:
            if is_refused or isinstance(error, Unreachable):
                return False  # the original error is more informative
            raise
        return True


def explain_failure(context: Context, failure: NoManagerAnswered, *, can_update: bool = True) -> SwarmError:
    """Return the most useful error after every manager has failed. A context that was not created cannot be updated."""
    for error in failure.failures.values():
        if not isinstance(error, Unreachable):
            return error
    untrusted = [address for address, error in failure.failures.items() if _is_untrusted(error)]
    name = f" {context.selected.name}" if context.is_stored else ""
    if not untrusted:
        update = f"If the address or port has changed, run `pyswarm context update{name} --address HOST:PORT`."
        remedy = f"{failure.remedy} {update}".lstrip() if can_update else failure.remedy
        if context.lab_directory is not None:
            start = lab_command("up", context.lab_directory)
            remedy = f"It is a lab on this machine, which stops when the machine does. `{start}` starts it again."
        elif context.deployment is not None:
            remedy = context.deployment.start_remedy
        error = Unreachable(f"no manager of {context.selected} answers: {failure.message}", remedy=remedy)
        error.was_sent = False
        return error
    return FailedPrecondition(
        f"the manager at {untrusted[0].host} has a root certificate that is unknown to {context.selected}: the root "
        "was rotated, or the address now belongs to another cluster",
        remedy="After a rotation, get the new digest from an administrator and run "
        f"`pyswarm context update{name} --root-digest DIGEST`.",
    )


def expiry_warning(user: str, expires_at: float, *, now: float) -> str:
    """Return the warning for a user who expires soon, or "". An `expires_at` of 0 means never."""
    if not expires_at or expires_at - now > EXPIRY_WARNING_SECONDS:
        return ""
    return (
        f"user {user} expires on {format_date(expires_at)}. "
        f"An admin can extend that with `pyswarm user update {user} --expires DURATION`."
    )


def _is_untrusted(error: SwarmError) -> bool:
    """Whether this client refused the server's certificate because of its root."""
    cause = error.__cause__
    return isinstance(cause, grpc.aio.AioRpcError) and tls_reason(cause.details() or "") is _UNTRUSTED
