"""TLS contexts for servers outside the cluster: registries, log collectors, CAs and cloud APIs.

Python 3.13 changed how `ssl.create_default_context` verifies certificates, and urllib, aiohttp and urllib3 follow it.
These contexts verify as curl does, on every Python. Connections within the cluster use `common/rpc/tls.py`.
"""

import ssl


def client_tls_context(*, loads_system_cas: bool = True) -> ssl.SSLContext:
    """Return a new context that checks the server's certificate and name. The caller may load further CAs.

    Any loaded certificate is trusted, even an intermediate CA's. VERIFY_X509_STRICT stays off: it refuses a CA without
    a key usage extension, which is what `openssl req -x509` makes.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags = ssl.VERIFY_X509_TRUSTED_FIRST | ssl.VERIFY_X509_PARTIAL_CHAIN
    if loads_system_cas:
        context.load_default_certs()
    return context
