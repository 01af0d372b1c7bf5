"""The unauthenticated download of a cluster's root certificates, shared by joining nodes and new contexts.

gRPC always verifies the server's chain. So a caller first reads the server's certificate in a handshake that verifies
nothing, and makes it the trust anchor of one call. Only a digest from a token or an invitation makes the result
trustworthy. Callers open the connections themselves, because their tunnels, retries and remedies differ.
"""

import ssl

import grpc.aio

from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc


def unverified_tls_context() -> ssl.SSLContext:
    """Return a context for reading a manager's certificate. Send nothing over such a connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    return context


async def request_roots(channel: grpc.aio.Channel, *, timeout_seconds: float) -> str:
    """Return the root bundle as PEM. `channel` leads to a manager's bootstrap port. Raises SwarmError."""
    stub = ca_pb2_grpc.BootstrapStub(channel)
    response = await stub.GetRootCertificate(ca_pb2.GetRootCertificateRequest(), timeout=timeout_seconds)
    return response.certificate_pem
