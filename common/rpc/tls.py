"""TLS credentials of this node, from its certificate directory (`root-ca.crt`, `node.crt`, `node.key`) or memory.

The source is read at every use, so the next connection picks up a renewed certificate without a restart.
Listeners accept only TLS 1.3, so a client needs no setting for it.
"""

import os
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import grpc

from pyswarm.common import limit_grpc_to_tls_1_3
from pyswarm.proto.errors import FailedPrecondition

CERTIFICATE_READ_ATTEMPTS = 10
"""How many times a reader tries when a concurrent renewal replaces the files."""

ROOT_CA = "root-ca.crt"
CERTIFICATE = "node.crt"
KEY = "node.key"


class Certificates(NamedTuple):
    """A node's trust bundle, certificate and private key, as PEM."""

    root: bytes
    certificate: bytes
    key: bytes

    def __repr__(self) -> str:
        return "Certificates(…)"


Source = Path | Callable[[], Certificates]
"""The source that is read at each use: a node's certificate directory, or a manager's in-memory copy."""


def read_certificates(directory: Path) -> Certificates:
    """Read a consistent set of files from a directory. Raises FailedPrecondition when the node has none.

    A renewal may replace the directory meanwhile (pki/certificate_files.py). During the swap the old one is named
    `.old`. Once its files are deleted, the new directory is read instead.
    """
    failure: OSError | None = None
    for name in (directory, directory.with_name(directory.name + ".old")) * CERTIFICATE_READ_ATTEMPTS:
        try:
            if (certificates := _read_unless_replaced(name)) is not None:
                return certificates
        except (FileNotFoundError, PermissionError) as error:  # Windows denies access to a file that is being deleted
            failure = failure or error
    if isinstance(failure, PermissionError):
        raise failure
    raise FailedPrecondition(
        f"this node has no certificate in {directory}",
        remedy='Make it part of a cluster with "pyswarm init" or "pyswarm join".',
    ) from failure


def _read_unless_replaced(directory: Path) -> Certificates | None:
    """Read the three files, or return None if the directory was replaced while they were being opened."""
    with (
        (directory / ROOT_CA).open("rb", buffering=0) as root,
        (directory / CERTIFICATE).open("rb", buffering=0) as certificate,
        (directory / KEY).open("rb", buffering=0) as key,
    ):
        if not os.path.samestat((directory / ROOT_CA).stat(), os.fstat(root.fileno())):
            return None
        return Certificates(root.readall(), certificate.readall(), key.readall())


def certificates_of(source: Source) -> Certificates:
    return read_certificates(source) if isinstance(source, Path) else source()


def channel_credentials(source: Source) -> grpc.ChannelCredentials:
    """Client credentials that present the node's certificate and trust only the cluster's root."""
    root, certificate, key = certificates_of(source)
    return grpc.ssl_channel_credentials(root, key, certificate)


def pinned_root_credentials(root_pem: bytes) -> grpc.ChannelCredentials:
    """Client credentials for a joining machine, which has no certificate and trusts one root."""
    return grpc.ssl_channel_credentials(root_pem)


def server_credentials(source: Source) -> grpc.ServerCredentials:
    """Mutual TLS: the client must present a certificate signed by our root. Follows renewals."""
    return _reloading_credentials(source, require_client=True)


def bootstrap_credentials(source: Source) -> grpc.ServerCredentials:
    """Only the server is authenticated: for machines that have no certificate yet. Follows renewals."""
    return _reloading_credentials(source, require_client=False)


def _reloading_credentials(source: Source, *, require_client: bool) -> grpc.ServerCredentials:
    if not limit_grpc_to_tls_1_3():
        raise RuntimeError("the listener would accept TLS 1.2: call limit_grpc_to_tls_1_3() before importing gRPC")
    in_use = certificates_of(source)

    def configuration() -> grpc.ServerCertificateConfiguration:
        root, certificate, key = in_use
        return grpc.ssl_server_certificate_configuration([(key, certificate)], root if require_client else None)

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        # Called at every handshake; None keeps the current certificates.
        nonlocal in_use
        latest = certificates_of(source)
        if latest == in_use:
            return None
        in_use = latest
        return configuration()

    return grpc.dynamic_ssl_server_credentials(
        configuration(),
        fetch,  # type: ignore[arg-type] # the stubs do not know that None keeps what is in use
        require_client_authentication=require_client,
    )
