"""Calls to the managers' bootstrap port, which needs no client certificate: download the roots, get a certificate."""

import asyncio
import platform
import ssl
from collections.abc import Sequence
from typing import Final

from pyswarm.cli.contexts.addresses import Address
from pyswarm.cli.contexts.certificates import csr_for
from pyswarm.cli.contexts.dialer import Connection, Dialer, NoManagerAnswered
from pyswarm.cli.contexts.ssh import LOGIN_SECONDS
from pyswarm.cli.contexts.store import Context
from pyswarm.cli.transport.stubs import service_stub
from pyswarm.common.pki.csr import check_issued
from pyswarm.common.pki.join_token import root_digest, same_token
from pyswarm.common.pki.roles import MANAGER_NAME
from pyswarm.common.rpc.root_download import request_roots, unverified_tls_context
from pyswarm.common.rpc.tls import pinned_root_credentials
from pyswarm.proto.errors import FailedPrecondition, NoLeader, SwarmError, Unreachable
from pyswarm.proto.v1 import users_pb2

CERTIFY_SECONDS: Final = 30.0
_LABEL_CHARACTERS_MAX: Final = 40


async def download_roots(dialer: Dialer, addresses: Sequence[Address], digest: str, *, remedy: str) -> str:
    """Return the first root bundle with this digest that a manager serves. Raises SwarmError.

    The download is not authenticated, so only the digest makes it trustworthy. A mismatch is reported with `remedy`.
    """
    remaining = [address.bootstrap for address in addresses]
    failure: SwarmError | None = None
    while remaining:
        try:
            probed, server_pem = await dialer.dial_first(remaining, _presented_certificate)
        except NoManagerAnswered as error:
            raise failure or error from None
        await probed.close()
        remaining.remove(probed.address)
        # gRPC always verifies the chain, so the presented certificate is the trust anchor for this one call.
        connection, roots_pem = await dialer.dial(probed.address, _RootRequest(server_pem))
        await connection.close()
        if same_token(root_digest(roots_pem), digest):
            return roots_pem
        failure = FailedPrecondition(
            f"the root certificate of the cluster at {probed.address.host} does not have the expected digest",
            remedy=remedy,
        )
    assert failure is not None
    raise failure


async def certify(dialer: Dialer, context: Context, *, invitation: str = "") -> users_pb2.CertifyUserResponse:
    """Get a certificate for the context's key. An `invitation` registers the key first. Raises SwarmError."""
    label = platform.node().partition(".")[0][:_LABEL_CHARACTERS_MAX]
    key = users_pb2.KeyRequest(csr_pem=csr_for(context.key_pem), label=label if label.isprintable() else "")
    request = users_pb2.CertifyUserRequest(key=key, invitation=invitation)
    remaining = [address.bootstrap for address in context.addresses]
    failure: SwarmError | None = None
    while remaining:
        try:
            connection, _ = await dialer.dial_first(remaining, _RootRequest(context.roots_pem))
        except Unreachable as error:
            raise failure or error from None
        remaining.remove(connection.address)
        stub = service_stub(connection.channel, users_pb2, "UserBootstrap")
        try:
            response: users_pb2.CertifyUserResponse = await stub.CertifyUser(request, timeout=CERTIFY_SECONDS)
        except (Unreachable, NoLeader) as error:  # the call is safe to repeat
            failure = failure if isinstance(failure, Unreachable) else error
            continue
        finally:
            await connection.close()
        check_issued(response.certificate_pem, key_pem=context.key_pem, root_pem=response.cluster.root_ca_pem)
        api_address = Address(connection.address.host, connection.address.port - 1)
        learn_cluster(context, response.cluster, response.user, api_address)
        context.learn(certificate_pem=response.certificate_pem, renewal_failed_at=0.0)
        return response
    assert failure is not None
    raise failure


def learn_cluster(context: Context, cluster: users_pb2.ClusterContact, user: users_pb2.User, address: Address) -> None:
    """Cache the roots, manager addresses and identity that an authenticated manager has reported."""
    context.learn(
        roots_pem=cluster.root_ca_pem or context.roots_pem,
        managers=tuple(cluster.manager_addrs),
        cluster_id=cluster.cluster_id,
        user=user.spec.name,
        preferred=str(address),
    )


class _RootRequest:
    """A probe that asks for the root bundle, over a channel that trusts `trusted_pem`."""

    def __init__(self, trusted_pem: str) -> None:
        self._trusted_pem = trusted_pem

    async def __call__(self, connection: Connection) -> str:
        channel = connection.open_channel(pinned_root_credentials(self._trusted_pem.encode()))
        return await request_roots(channel, timeout_seconds=2 * LOGIN_SECONDS)


async def _presented_certificate(connection: Connection) -> str:
    """Return the server's certificate as PEM, without trusting it."""
    address, target = connection.address, connection.target
    remedy = (
        f"Check that a manager runs there, and that TCP {address.port - 1} and {address.port} are open to this "
        "machine. If they are only open to a bastion, add --via ssh://BASTION."
    )
    try:
        _, writer = await asyncio.open_connection(
            target.host.strip("[]"),
            target.port,
            ssl=unverified_tls_context(),
            server_hostname=MANAGER_NAME,
            ssl_handshake_timeout=2 * LOGIN_SECONDS,
        )
    except ssl.SSLError as error:
        raise Unreachable(f"{address} failed the TLS handshake: {error.reason or error}", remedy=remedy) from error
    except ConnectionRefusedError as error:
        raise Unreachable(f"cannot reach {address}: connection refused", remedy=remedy) from error
    except (OSError, UnicodeError) as error:
        cause = getattr(error, "strerror", "") or str(error) or "the connection was closed"
        raise Unreachable(f"cannot reach {address}: {cause}", remedy=remedy) from error
    certificate_der = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    writer.transport.abort()
    return ssl.DER_cert_to_PEM_cert(certificate_der)
