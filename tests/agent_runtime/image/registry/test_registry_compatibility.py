"""Real-world registries: proxies, certificates, logins, authentication challenges of every kind, and rate limits."""

import asyncio
import json
import os
import socket
import ssl
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from lib.images.faulty_registry import FaultyRegistry, faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image
from lib.pki.certificates import CertificateMaker
from lib.util.timeouts import TIMEOUT_SECONDS
from yarl import URL

from pyswarm.agent_runtime.image.registry import resolver, transport
from pyswarm.agent_runtime.image.registry.auth_challenges import Challenge, read_challenges
from pyswarm.agent_runtime.image.registry.proxies import proxy_for
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.agent_runtime.image.store import ImageStore
from pyswarm.common.concurrency.retry import retry_after_seconds
from pyswarm.proto.errors import FailedPrecondition, PermissionDenied, Unavailable
from pyswarm.proto.v1 import runtime_pb2 as pb

pytestmark = pytest.mark.kernel  # only root can give unpacked files their owners

MADE = make_image(*(layer_tar(entry(f"file-{number}", os.urandom(1000))) for number in range(5)))
BEARER = 'Bearer realm="http://HOST/token",service="registry",scope="repository:web:pull"'
BASIC = 'Basic realm="x"'
NAME = "registry.test"
"""In a domain that no DNS server may resolve; the tests supply its address."""


def ignore(_: pb.PullProgress) -> None:
    """Discard progress reports."""


@pytest.fixture
async def registry() -> AsyncIterator[FaultyRegistry]:
    async with faulty_registry(MADE) as running:
        yield running


@pytest.mark.long
@pytest.mark.parametrize(
    "challenges",
    [
        pytest.param((BASIC, BEARER), id="two headers"),
        pytest.param((f"{BASIC}, {BEARER}",), id="two in one header"),
        pytest.param((BEARER.replace('"registry"', "registry"),), id="without quotes"),
        pytest.param((BEARER.replace('"registry"', '"regist\\ry"'),), id="with an escape"),
        pytest.param((BEARER.replace(",scope=", ", x=")), id="without a scope"),
    ],
)
async def test_a_token_is_obtained_for_any_form_of_challenge(
    registry: FaultyRegistry, tmp_path: Path, challenges: tuple[str, ...]
) -> None:
    registry.token, registry.challenges = "abc", challenges if isinstance(challenges, tuple) else (challenges,)
    assert (await ImageStore(tmp_path).pull(registry.reference, ignore)).id == MADE.id


@pytest.mark.parametrize(
    ("header", "found"),
    [
        ("", []),
        ("Negotiate", [Challenge("negotiate")]),
        ('Basic realm="a, Bearer b=c"', [Challenge("basic", {"realm": "a, Bearer b=c"})]),
        ("BEARER Realm = x , b=, Basic", [Challenge("bearer", {"realm": "x", "b": ""}), Challenge("basic")]),
        ('=,"" Basic realm="not closed', [Challenge("basic", {"realm": ""}), Challenge("not"), Challenge("closed")]),
    ],
)
def test_challenges_are_parsed(header: str, found: list[Challenge]) -> None:
    assert read_challenges([header]) == found


@pytest.mark.long
async def test_retry_after_is_honored(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.busy_seconds = 1
    store, waits = ImageStore(tmp_path), asyncio.Event()

    def look(step: pb.PullProgress) -> None:
        if step.status.startswith("Waiting 1 s"):
            waits.set()

    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(store.pull(registry.reference, look))
        await waits.wait()
        # Others of this node wait with the first, and do not make it worse.
        second = tasks.create_task(store.pull(f"{registry.host}/web:2", ignore))
    assert {first.result().id, second.result().id} == {MADE.id}
    assert registry.hasty == 0


async def test_a_retry_after_of_an_hour_is_an_error_at_once(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.busy_seconds = 3600
    with pytest.raises(Unavailable, match="retry in 3600 s"):
        await ImageStore(tmp_path).pull(registry.reference, ignore)


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({}, None),
        ({"Retry-After": "3"}, 3.0),
        ({"Retry-After": "soon"}, None),
        ({"Retry-After": "-5"}, None),
        ({"Retry-After": "Wed, 21 Oct 2026 07:28:10 GMT", "Date": "Wed, 21 Oct 2026 07:28:00 GMT"}, 10.0),
        ({"Retry-After": "Wed, 21 Oct 2026 07:28:10 GMT"}, None),
    ],
)
def test_retry_after_is_parsed(headers: dict[str, str], seconds: float | None) -> None:
    assert retry_after_seconds(headers) == seconds


async def test_a_cache_that_has_to_fetch_the_layer_first_is_waited_for(
    registry: FaultyRegistry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "STALL_SECONDS", 0.05)
    registry.slow_seconds = 0.2
    assert (await ImageStore(tmp_path).pull(registry.reference, ignore)).id == MADE.id


def logged_in(folder: Path, host: str, **members: Any) -> ImageStore:
    (folder / "registries.json").write_text(json.dumps({"auths": {host: members}}))
    return ImageStore(folder / "store", RegistrySettings(logins=folder / "registries.json"))


async def test_an_identity_token_is_sent_instead_of_a_password(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.token, registry.identity_token = "abc", "who I am"
    store = logged_in(tmp_path, registry.host, auth="PHRva2VuPjo=", identitytoken="who I am")
    assert (await store.pull(registry.reference, ignore)).id == MADE.id


async def test_a_registry_token_is_sent_to_the_registry(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.token, registry.gives_tokens = "abc", False
    assert (
        await logged_in(tmp_path, registry.host, registrytoken="abc").pull(registry.reference, ignore)
    ).id == MADE.id


async def test_a_login_may_be_stored_under_the_registrys_full_url(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.login = "bWU6c2VjcmV0"
    store = logged_in(tmp_path, f"https://{registry.host}/v1/", username="me", password="secret")
    assert (await store.pull(registry.reference, ignore)).id == MADE.id


HELPER = """#!/bin/sh
[ "$1" = get ] || exit 9
read -r registry
case "$registry" in
{host}) echo '{{"ServerURL": "x", "Username": "{user}", "Secret": "{secret}"}}' ;;
*) echo "credentials not found in native keychain"; exit 1 ;;
esac
"""


@pytest.fixture
def helper(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "bin").mkdir()
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    program = tmp_path / "bin/docker-credential-tests"
    program.write_text("#!/bin/sh\nexit 1\n")
    program.chmod(0o755)
    return program


@pytest.mark.long
@pytest.mark.parametrize("settings", [{"credsStore": "tests"}, {"credHelpers": {"HOST": "tests"}}], ids=str)
@pytest.mark.parametrize(("user", "secret"), [("me", "secret"), ("<token>", "who I am")])
async def test_a_credential_helper_is_asked_for_the_login(
    registry: FaultyRegistry, tmp_path: Path, helper: Path, settings: dict[str, Any], user: str, secret: str
) -> None:
    helper.write_text(HELPER.format(host=registry.host, user=user, secret=secret))
    logins = tmp_path / "registries.json"
    logins.write_text(json.dumps({"auths": {registry.host: {}}, **settings}).replace("HOST", registry.host))
    registry.token = "abc"
    registry.login, registry.identity_token = ("bWU6c2VjcmV0", "") if user == "me" else ("", secret)

    assert (
        await ImageStore(tmp_path / "store", RegistrySettings(logins=logins)).pull(registry.reference, ignore)
    ).id == MADE.id


async def test_a_failing_credential_helper_reports_why(registry: FaultyRegistry, tmp_path: Path, helper: Path) -> None:
    helper.write_text("#!/bin/sh\necho the vault is sealed\nexit 1\n")
    logins = tmp_path / "registries.json"
    store = ImageStore(tmp_path / "store", RegistrySettings(logins=logins))
    logins.write_text(json.dumps({"credHelpers": {registry.host: "tests"}}))
    with pytest.raises(FailedPrecondition, match="the vault is sealed"):
        await store.pull(registry.reference, ignore)
    helper.write_text(HELPER.format(host="other", user="", secret=""))
    assert (await store.pull(registry.reference, ignore)).id == MADE.id, "it has no login, and none is needed"


GO_RULES = "10.0.0.0/8, .inside.lab,corp.example,host:5000,[fd00::1]:443,*.star.lab"


@pytest.mark.parametrize(
    ("url", "is_proxied"),
    [
        ("https://docker.io/v2/", True),
        ("https://10.1.2.3/v2/", False),
        ("https://11.1.2.3/v2/", True),
        ("https://a.inside.lab/", False),
        ("https://inside.lab/", True),
        ("https://corp.example/", False),
        ("https://a.corp.example/", False),
        ("https://notcorp.example/", True),
        ("https://host:5000/", False),
        ("https://host:5001/", True),
        ("https://[fd00::1]/", False),
        ("https://a.star.lab/", False),
        ("https://127.0.0.1:5000/", False),
        ("https://localhost/", False),
        ("http://docker.io/v2/", False),
    ],
)
def test_which_urls_go_through_a_proxy(url: str, is_proxied: bool) -> None:
    environment = {"HTTPS_PROXY": "proxy:3128", "no_proxy": GO_RULES}
    assert proxy_for(url, environment) == ("http://proxy:3128" if is_proxied else None)
    assert proxy_for(url, {**environment, "NO_PROXY": "*"}) is None


async def test_a_pull_goes_through_the_proxy(
    registry: FaultyRegistry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The registry acts as the proxy: it is sent the absolute URL, and the host name is never resolved."""

    def refuse(*_: Any, **__: Any) -> Any:
        raise OSError("the proxy looks up names")

    monkeypatch.setattr(socket, "getaddrinfo", refuse)
    settings = RegistrySettings(insecure=[NAME], environment={"HTTP_PROXY": f"http://{registry.host}"})
    assert (await ImageStore(tmp_path, settings).pull(f"{NAME}/web:1", ignore)).id == MADE.id


@pytest.mark.parametrize(
    ("start", "leads_to", "is_taken"),
    [
        ("https://registry.test/v2", "https://store.test/x", True),
        ("https://registry.test/v2", "http://store.test/x", False),
        ("https://registry.test/v2", "http://trusted.test/x", True),
        ("http://registry.test/v2", "http://store.test/token", True),
    ],
)
def test_redirects_from_tls_to_plain_http_are_refused(start: str, leads_to: str, is_taken: bool) -> None:
    with nullcontext() if is_taken else pytest.raises(PermissionDenied, match="without TLS"):
        HttpTransport(RegistrySettings(insecure=["trusted.test"])).check_transport(URL(start), URL(leads_to))


@pytest.fixture
def on_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", ("127.0.0.1", 0))]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)


@pytest.mark.long
async def test_a_registry_may_have_certificates_of_its_own(tmp_path: Path, on_loopback: None) -> None:
    made = CertificateMaker().issue(tmp_path / "made", NAME)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(made / "node.crt", made / "node.key")
    tls.load_verify_locations(made / "root-ca.crt")
    tls.verify_mode = ssl.CERT_REQUIRED  # it wants to see ours
    async with faulty_registry(MADE, tls=tls) as registry:
        host = f"{NAME}:{registry.host.rpartition(':')[2]}"
        store = ImageStore(tmp_path / "store", RegistrySettings(certificates=[tmp_path / "none", tmp_path / "certs.d"]))
        with pytest.raises(Unavailable, match="certificate"):
            await store.pull(f"{host}/web:1", ignore)

        own = tmp_path / "certs.d" / host
        own.mkdir(parents=True)
        (own / "ca.crt").write_bytes((made / "root-ca.crt").read_bytes())
        (own / "client.cert").write_bytes((made / "node.crt").read_bytes())
        with pytest.raises(FailedPrecondition, match=r"client\.cert"):
            await store.pull(f"{host}/web:1", ignore)
        (own / "client.key").write_bytes((made / "node.key").read_bytes())
        assert (await store.pull(f"{host}/web:1", ignore)).id == MADE.id


class UnresponsiveDnsServer:
    """Answers for no name that begins with `dead`. `all_dead`: ten of them were looked up."""

    def __init__(self) -> None:
        self.looked_up: list[str] = []
        self.all_dead, self.ends = threading.Event(), threading.Event()
        self._look_up = socket.getaddrinfo

    def look_up(self, host: Any, *arguments: Any, **options: Any) -> Any:
        self.looked_up.append(host)
        if not str(host).startswith("dead"):
            return self._look_up(host, *arguments, **options)
        if len(self.looked_up) == 10:
            self.all_dead.set()
        self.ends.wait(TIMEOUT_SECONDS)
        raise OSError("no answer")


@pytest.fixture
def silent_name_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[UnresponsiveDnsServer]:
    server = UnresponsiveDnsServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.look_up)
    yield server
    server.ends.set()


async def test_registries_with_unanswered_dns_lookups_do_not_block_others(
    registry: FaultyRegistry, tmp_path: Path, silent_name_server: UnresponsiveDnsServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(resolver, "TIMEOUT_SECONDS", TIMEOUT_SECONDS)
    store = ImageStore(tmp_path)
    async with asyncio.TaskGroup() as tasks:
        dead = [tasks.create_task(refusal(store, f"dead-{number % 10}.test/web:{number}")) for number in range(30)]
        assert await asyncio.to_thread(silent_name_server.all_dead.wait, TIMEOUT_SECONDS)
        healthy = await store.pull(registry.reference.replace("127.0.0.1", "localhost"), ignore)
        assert not any(each.done() for each in dead)
        monkeypatch.setattr(resolver, "TIMEOUT_SECONDS", 0.01)
        refused = await refusal(store, "dead-3.test/web:late")
        for each in dead:
            each.cancel()

    assert healthy.id == MADE.id
    assert len(silent_name_server.looked_up) == 11, "who wants the same name shares a look-up"
    assert "DNS lookup of dead-3.test timed out" in refused


async def refusal(store: ImageStore, reference: str) -> str:
    with pytest.raises(Unavailable) as refused:
        await store.pull(reference, ignore)
    return refused.value.message


async def test_a_registrys_error_message_is_reported(registry: FaultyRegistry, tmp_path: Path) -> None:
    registry.token, registry.login = "abc", "bWU6c2VjcmV0"
    with pytest.raises(PermissionDenied, match="a token: you have to log in"):
        await ImageStore(tmp_path).pull(registry.reference, ignore)
