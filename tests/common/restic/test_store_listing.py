"""Listing a target's volumes in S3, against a scripted store. tests/e2e/volumes/test_stores.py has real ones."""

import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from pyswarm.manager.features.backups.object_stores.listing import list_volume_directories
from pyswarm.manager.features.backups.object_stores.requests import list_request
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied

CREDENTIALS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "hunter2"}
PAGE = '<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{}</ListBucketResult>'


def folder(name: str) -> str:
    return f"<CommonPrefixes><Prefix>prod/volumes/{name}/</Prefix></CommonPrefixes>"


class Store(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"s3:http://127.0.0.1:{self.server_port}/bucket/prod"
        self.responses: list[tuple[int, str]] = []
        self.requests: list[tuple[dict[str, list[str]], str]] = []


class Handler(BaseHTTPRequestHandler):
    server: Store

    def do_GET(self) -> None:
        self.server.requests.append((parse_qs(urlsplit(self.path).query), self.headers["authorization"]))
        status, body = self.server.responses.pop(0)
        self.send_response(status)
        self.send_header("location", "/elsewhere")
        self.end_headers()
        self.wfile.write(body.encode())


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[Store]:
    monkeypatch.setenv("no_proxy", "*")
    with Store() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.mark.long
def test_all_pages_are_read_in_the_region_that_the_store_asks_for(store: Store) -> None:
    store.responses = [
        (400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-north-1</Region></Error>"),
        (200, PAGE.format(folder("b-2") + "<NextContinuationToken>a+/=</NextContinuationToken>")),
        (200, PAGE.format("<Prefix>prod/volumes/</Prefix>" + folder("a-1"))),
    ]
    assert list_volume_directories(store.url, CREDENTIALS) == ["a-1", "b-2"]
    query, authorization = store.requests[-1]
    assert (query["prefix"], query["continuation-token"]) == (["prod/volumes/"], ["a+/="])
    assert "/eu-north-1/s3/" in authorization


@pytest.mark.long
@pytest.mark.parametrize(
    ("status", "body", "kind"),
    [
        (403, "<Error><Code>AccessDenied</Code><Message>hunter2</Message></Error>", PermissionDenied),
        (200, "<html>Log in to this network</html>", FailedPrecondition),
        (200, PAGE[:-5], FailedPrecondition),
        (307, "", FailedPrecondition),
    ],
)
def test_a_failure_is_not_taken_for_an_empty_target(
    store: Store, status: int, body: str, kind: type[Exception]
) -> None:
    store.responses = [(status, body)]
    with pytest.raises(kind, match=f"HTTP {status}") as raised:
        list_volume_directories(store.url, CREDENTIALS)
    assert "hunter2" not in str(raised.value)


def test_a_directory_that_is_not_mounted_is_not_taken_for_an_empty_target(tmp_path: Path) -> None:
    with pytest.raises(FailedPrecondition, match="does not see"):
        list_volume_directories(str(tmp_path), {})
    (tmp_path / "cluster").mkdir()
    assert list_volume_directories(str(tmp_path), {}) == []


@pytest.mark.parametrize("token", ["", "t/=="])
def test_the_signature_is_the_one_that_botocore_makes(token: str) -> None:
    from botocore.auth import S3SigV4Auth
    from botocore.awsrequest import AWSRequest
    from botocore.credentials import Credentials

    credentials = CREDENTIALS | {"AWS_SESSION_TOKEN": token, "AWS_DEFAULT_REGION": "eu-west-1"}
    url, headers = list_request("s3:s3.amazonaws.com/bucket/pré+d~/volumes", credentials, marker="a +/=", now=86_400)
    assert url.startswith("https://s3.eu-west-1.amazonaws.com/bucket?")
    request, signer = AWSRequest("GET", url), S3SigV4Auth(Credentials("id", "hunter2", token), "s3", "eu-west-1")
    request.context["timestamp"] = datetime.fromtimestamp(86_400, UTC).strftime("%Y%m%dT%H%M%SZ")
    signer._modify_request_before_signing(request)
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    signer._inject_signature_to_request(request, signature)
    assert headers["authorization"] == request.headers["Authorization"]
