"""A `requests` adapter that verifies certificates the same way on every Python (`common/pki/client_tls.py`)."""

from typing import Any

from requests.adapters import HTTPAdapter

from pyswarm.common.pki.client_tls import client_tls_context


class TlsAdapter(HTTPAdapter):
    """The request's `verify` still chooses the CAs: urllib3 loads them into the context."""

    def __init__(self) -> None:
        self._context = client_tls_context(loads_system_cas=False)
        super().__init__()

    def init_poolmanager(self, *arguments: Any, **options: Any) -> None:
        super().init_poolmanager(*arguments, ssl_context=self._context, **options)

    def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
        return super().proxy_manager_for(proxy, ssl_context=self._context, **options)
