"""The system's CA certificates, loaded once, and only when a server is first reached over TLS.

aiohttp loads them twice when it is imported, at 0.9 MB a copy. The daemon prevents that with `empty_trust_store`, and
registry/transport.py passes `system_tls_context()` with each request.
"""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

from pyswarm.common.pki.client_tls import client_tls_context


@cache
def system_tls_context() -> ssl.SSLContext:
    context = client_tls_context()
    context.set_alpn_protocols(["http/1.1"])
    return context


@contextmanager
def empty_trust_store() -> Iterator[None]:
    """Make OpenSSL load no CA file within the block. Use it before any thread starts."""
    previous = os.environ.get("SSL_CERT_FILE")
    os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        yield
    finally:
        if previous is None:
            del os.environ["SSL_CERT_FILE"]
        else:
            os.environ["SSL_CERT_FILE"] = previous
