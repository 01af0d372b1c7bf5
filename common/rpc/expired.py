"""Renew an expired certificate over the bootstrap port, since no mutual TLS handshake accepts it."""

from pyswarm.common.pki.csr import sign_renewal
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.tls import Certificates, pinned_root_credentials
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc

RENEWAL_SECONDS = 30.0
"""The timeout of any renewal: the leader may try five external CAs for 5 s each."""


def bootstrap_address(api_address: str) -> str:
    """Return a manager's bootstrap address, for machines without a valid certificate: its API port plus one."""
    host, _, port = api_address.rpartition(":")
    return f"{host}:{int(port) + 1}"


async def renew_expired(api_address: str, expired: Certificates, csr_pem: str) -> ca_pb2.RenewNodeCertificateResponse:
    """Request a certificate for `csr_pem`, proving possession of the expired certificate's key. Raises SwarmError."""
    request = ca_pb2.RenewExpiredCertificateRequest(
        certificate_pem=expired.certificate.decode(), csr_pem=csr_pem, signature=sign_renewal(csr_pem, expired.key)
    )
    async with open_channel(bootstrap_address(api_address), pinned_root_credentials(expired.root)) as channel:
        response: ca_pb2.RenewNodeCertificateResponse = await ca_pb2_grpc.BootstrapStub(
            channel
        ).RenewExpiredCertificate(request, timeout=RENEWAL_SECONDS)
        return response
