"""The self-test behind a front that redirects to HTTPS."""

import socket
import ssl
from pathlib import Path

import pytest
from lib.fakes.http_server import Reply, Request, serving
from lib.routes.haproxy import self_signed

from pyswarm.manager.features.routes.certificates import self_test


@pytest.mark.parametrize(("target", "passes"), [("127.0.0.1", True), ("127.0.0.2", False), ("127.0.0.1/admin", False)])
def test_only_a_redirect_to_the_same_url_with_https_is_followed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, target: str, passes: bool
):
    def redirect(request: Request) -> Reply:
        return 301, {"Location": f"https://{target}{request.path}"}, ""

    def answer(request: Request) -> Reply:
        return 200, {}, f"{request.path.rpartition('/')[2]}.thumbprint"

    (pem := tmp_path / "placeholder.pem").write_bytes(self_signed("placeholder.invalid"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(pem)
    listener = context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True)
    with serving(redirect) as http_port, serving(answer, listener) as https_port:
        monkeypatch.setattr(self_test, "HTTPS_PORT", https_port)
        monkeypatch.setattr(self_test, "GRACE_SECONDS", 0.0)
        assert (self_test.check_challenge_url("127.0.0.1", http_port, thumbprint="thumbprint") is None) == passes
