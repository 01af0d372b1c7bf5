"""Enroll this machine as a node: download the root CA, verify it against the token's digest, and get a key signed.

It writes only `certificates.new/`, and only on success. worker/join.py and worker/docker/one_shot.py run it.
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from cryptography import x509

from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import Clock
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.pki.certificate_files import write_certificates
from pyswarm.common.pki.csr import check_issued, make_csr
from pyswarm.common.pki.join_token import JoinToken, parse_join_token, root_digest, same_token
from pyswarm.common.pki.roles import MANAGER_NAME
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.root_download import request_roots, unverified_tls_context
from pyswarm.common.rpc.tls import pinned_root_credentials
from pyswarm.common.values.human import utc_time
from pyswarm.common.values.units import whole_number
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import (
    FailedPrecondition,
    InvalidArgument,
    JoinTokenInvalid,
    NoLeader,
    NotLeader,
    Unavailable,
    Unreachable,
)
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.states import Availability, Role
from pyswarm.proto.paths import API_PORT, NodePaths
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc, types_pb2

T = TypeVar("T")

CONNECT_SECONDS = 10.0

ATTEMPTS: Final = 3
"""How many times each step is tried: a busy manager may not finish a handshake, or there may be no leader."""

_RETRY_BACKOFF: Final = Backoff(first_seconds=0.2, cap_seconds=1.0)

_UNREACHABLE_REMEDY = (
    "Check the address, that a manager runs there, and that TCP {api}, {bootstrap} (and for managers the Raft port, "
    "7946 by default) are open from this machine."
)


async def enroll(
    paths: NodePaths, options: dict[str, Any], clock: Clock, *, description: NodeDescription | None = None
) -> dict[str, Any]:
    """Obtain this machine's certificate and return its ids, role and the managers' addresses.

    A node that uses Docker Engine passes its `description`, so that it is refused before the cluster lists it.
    """
    description = description or NodeDescription(hostname=socket.gethostname())
    token = parse_join_token(str(options.get("token", "")))
    host, port = split_address(str(options.get("remote", "")))
    bootstrap = f"{host}:{port + 1}" if ":" not in host else f"[{host}]:{port + 1}"
    root_pem = await _pinned_root(host, port + 1, bootstrap, token, clock)
    if options.get("for_a_session"):
        await asyncio.to_thread(_check_api_reachable, host, port)
    key, csr = make_csr()
    request = ca_pb2.IssueNodeCertificateRequest(
        token=str(token),
        csr_pem=csr,
        availability=_availability(options).value,  # type: ignore[arg-type]
        description=to_message(description, types_pb2.NodeDescription),
        addr=str(options.get("addr", "")),
        client_time=clock.now(),
    )
    async with open_channel(bootstrap, pinned_root_credentials(root_pem.encode())) as channel:
        stub = ca_pb2_grpc.BootstrapStub(channel)
        issued = await _with_retries(lambda: stub.IssueNodeCertificate(request, timeout=30))
    check_issued(issued.certificate_pem, key_pem=key, root_pem=issued.root_ca_pem)
    write_certificates(
        paths.certificates.with_name("certificates.new"),
        root_pem=issued.root_ca_pem,
        certificate_pem=issued.certificate_pem,
        key_pem=key,
    )
    return {
        "node_id": issued.node_id,
        "cluster_id": issued.cluster_id,
        "role": "manager" if Role(issued.role) is Role.MANAGER else "worker",
        "managers": [{"node_id": "", "addr": addr} for addr in issued.manager_addrs or [f"{host}:{port}"]],
    }


def split_address(remote: str) -> tuple[str, int]:
    """Return (host, port) of `host[:port]`, `[v6]:port`; the port defaults to 2377. Raises InvalidArgument."""
    remedy = "Give a manager's address as HOST:2377, as `pyswarm join-token` prints it."
    host, _, port = (
        remote.rpartition(":") if ":" in remote and not remote.endswith("]") else (remote, "", str(API_PORT))
    )
    number = whole_number(port, maximum=65534)
    if not host or not number:
        raise InvalidArgument(f"invalid manager address {remote!r}", remedy=remedy)
    return host.strip("[]"), number


def _availability(options: dict[str, Any]) -> Availability:
    name = str(options.get("availability") or "active").upper()
    if name not in ("ACTIVE", "PAUSE", "DRAIN"):
        raise InvalidArgument(f"invalid availability: {name.lower()}", remedy="Use active, pause or drain.")
    return Availability[name]


async def _pinned_root(host: str, port: int, address: str, token: JoinToken, clock: Clock) -> str:
    """Download the root certificate, and return it if it matches the token's digest.

    The connection is not authenticated yet: the digest in the token is what makes the answer trustworthy.
    """
    presented = await _with_retries(lambda: asyncio.to_thread(presented_certificate, host, port, address))
    _check_clock(presented, clock)
    root = await _with_retries(lambda: download_bundle(address, presented))
    if not same_token(root_digest(root), token.digest):
        raise JoinTokenInvalid(
            f"the join token belongs to a different cluster than the one at {host}, or predates a root CA rotation",
            remedy="Use a token and an address of the same cluster: `pyswarm join-token worker` there prints both.",
        )
    return root


def _check_api_reachable(host: str, port: int) -> None:
    """Raise Unavailable if the API port is unreachable, before the cluster admits a node that cannot connect."""
    try:
        socket.create_connection((host, port), timeout=CONNECT_SECONDS).close()
    except OSError as error:
        reason = "connection timed out" if isinstance(error, TimeoutError) else error.strerror or str(error)
        raise Unavailable(
            f"cannot reach the manager at port {port} of {host}, though it answers at {port + 1}: {reason}",
            remedy=_UNREACHABLE_REMEDY.format(api=port, bootstrap=port + 1),
        ) from error


async def _with_retries(step: Callable[[], Awaitable[T]]) -> T:
    """Run `step`, and retry it when it certainly had no effect.

    That is the case when the connection failed, or when there was no leader to commit the request. Raises Unavailable,
    with the number of attempts, after `ATTEMPTS` of them; other errors are raised at once.
    """
    attempts = 0
    while True:
        try:
            return await step()
        except (Unreachable, NoLeader, NotLeader) as error:
            if isinstance(error, Unreachable) and error.was_sent:
                raise
            attempts += 1
            if attempts == ATTEMPTS:
                raise Unavailable(f"{error.message} (tried {ATTEMPTS} times)", remedy=error.remedy) from error
        await asyncio.sleep(_RETRY_BACKOFF.delay_seconds(attempts - 1, SYSTEM_ENTROPY.uniform(0, 1)))


def _handshake_error(address: str, reason: str, remedy: str) -> Unreachable:
    error = Unreachable(f"{address} did not finish the TLS handshake: {reason}", remedy=remedy)
    error.was_sent = False
    return error


def presented_certificate(host: str, port: int, address: str) -> bytes:
    """Return the server's certificate (PEM) without trusting it.

    Raises Unavailable with the cause, or Unreachable if the handshake did not finish, so that nothing was sent.
    """
    context = unverified_tls_context()
    remedy = _UNREACHABLE_REMEDY.format(api=port - 1, bootstrap=port)
    try:
        with socket.create_connection((host, port), timeout=CONNECT_SECONDS) as plain:
            try:
                with context.wrap_socket(plain, server_hostname=MANAGER_NAME) as secure:
                    presented = secure.getpeercert(binary_form=True)
            except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError) as error:
                raise _handshake_error(address, "the connection was closed", remedy) from error
            except TimeoutError as error:
                raise _handshake_error(address, f"no response within {CONNECT_SECONDS:g} s", remedy) from error
    except ssl.SSLError as error:
        raise Unavailable(
            f"{address} failed the TLS handshake, so it may not be a manager: {error.reason or error}", remedy=remedy
        ) from error
    except OSError as error:
        reason = "connection timed out" if isinstance(error, TimeoutError) else error.strerror or str(error)
        raise Unavailable(f"cannot reach the manager at {address}: {reason}", remedy=remedy) from error
    if presented is None:
        raise Unavailable(f"{address} presented no certificate", remedy=remedy)
    return ssl.DER_cert_to_PEM_cert(presented).encode()


def _check_clock(presented: bytes, clock: Clock) -> None:
    certificate = x509.load_pem_x509_certificate(presented)
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    local_time = utc_time(clock.now())
    if clock.now() > end:
        raise FailedPrecondition(
            f"the manager's certificate expired on {certificate.not_valid_after_utc:%Y-%m-%d}, "
            f"and this machine's clock says {local_time}",
            remedy="If the clock is correct, the managers were offline for a long time: they renew their certificates "
            "once a majority of them is running (check `pyswarm raft status` on one). Otherwise correct the clock "
            "(for example with chrony or systemd-timesyncd) and join again.",
        )
    if clock.now() < begin:
        raise FailedPrecondition(
            f"this machine's clock says {local_time}, but the manager's certificate is valid "
            f"from {utc_time(begin)} to {utc_time(end)}",
            remedy="Correct this machine's clock (for example with chrony or systemd-timesyncd) and join again.",
        )


async def download_bundle(address: str, presented: bytes) -> str:
    """Download the root CA over a connection whose certificate chain cannot be validated yet.

    gRPC always verifies chains, so the presented certificate itself is the trust anchor for this one call.
    """
    async with open_channel(address, pinned_root_credentials(presented)) as channel:
        return await request_roots(channel, timeout_seconds=CONNECT_SECONDS)
