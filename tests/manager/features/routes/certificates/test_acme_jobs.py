"""ACME jobs against Pebble and the strict CA, all on loopback."""

import math
import socket
import sys
import time
from email.utils import formatdate

import pytest
from lib.fakes.http_server import serving
from lib.fakes.strict_ca.protocol import Problem
from lib.fakes.strict_ca.server import UNPAUSE_URL, running_strict_ca
from lib.routes.pebble import running_dns, running_pebble
from lib.util.ports import free_port
from msgspec.structs import replace

from pyswarm.manager.features.routes.certificates import acme_client, job_process, self_test
from pyswarm.manager.features.routes.certificates.job_main import execute
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeAccount,
    AcmeFailed,
    CheckRenewal,
    CompleteOrder,
    PlaceOrder,
)
from pyswarm.manager.features.routes.certificates.keys import sign_locally, with_new_keys
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.proto.model.routes import DEFAULT_ACME_DIRECTORY, PROXY_NAME, Proxy

PROXY = with_new_keys(Proxy(id=PROXY_NAME), now=time.time())
HOST = "shop.example"
LONG_HOST = f"{'a' * 63}.shop.example"
HOSTS = {HOST: "127.0.0.1", LONG_HOST: "127.0.0.1", "other.example": "127.0.0.1", "closed.example": "127.0.0.2"}
DAY = 86400


class VirtualTime:
    """Replaces the client's `time` module, and is the strict CA's clock."""

    def __init__(self):
        self.now = time.time()

    def time(self):
        return self.now

    monotonic = time

    def sleep(self, seconds):
        self.now += seconds


class Client:
    """Runs the jobs of one account."""

    def __init__(self, ca, http_port):
        self.ca, self.account, self._http_port = ca, account_at(ca.directory_url, ca.ca_pem), http_port

    def place(self, host=HOST, **fields):
        return execute(PlaceOrder(self.account, host, may_order_untested=True, http_port=self._http_port, **fields))

    def complete(self, placed, host=HOST, **fields):
        return execute(CompleteOrder(self.account, host, placed.order, **fields))

    def obtain(self, host=HOST, **fields):
        return self.complete(self.place(host, **fields), host)


def account_at(directory: str, ca_pem: str = "") -> AcmeAccount:
    return AcmeAccount(directory, "", ca_pem, PROXY.account_key_pem, PROXY.account_thumbprint)


def names_of(issued):
    return inspect_pem(issued.pem.encode()).names


def chain_of(issued):
    return issued.pem[issued.pem.index("-----BEGIN CERTIFICATE") :]


@pytest.fixture(autouse=True)
def only_loopback_resolves(monkeypatch):
    def resolve(host, port, *_, **__):
        if host == "missing.example":
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    monkeypatch.setattr(self_test, "GRACE_SECONDS", 0.0)


@pytest.fixture(scope="module")
def http_port():
    def reply(request):
        if request.headers["Host"].startswith("other."):
            return 200, {}, "another page"
        if request.headers["Host"].startswith("redirect."):
            return 302, {"Location": f"http://127.0.0.1:{port}{request.path}"}, "another page"
        return 200, {}, f"{request.path.rpartition('/')[2]}.{PROXY.account_thumbprint}"

    with serving(reply) as port:
        yield port


@pytest.fixture(scope="module")
def pebble_server(tmp_path_factory, http_port):
    directory = tmp_path_factory.mktemp("pebble")
    with running_dns(directory) as dns, running_pebble(directory, dns, http_port=http_port) as server:
        for host, address in HOSTS.items():
            dns.add_host(host, address)
        yield server


@pytest.fixture
def pebble(pebble_server, http_port):
    return Client(pebble_server, http_port)


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(acme_client, "time", clock := VirtualTime())
    return clock


@pytest.fixture
def strict(tmp_path, http_port, clock):
    with running_strict_ca(tmp_path, hosts=HOSTS, http_port=http_port, now=clock.time) as ca:
        yield Client(ca, http_port)


@pytest.fixture(params=[pytest.param("pebble", marks=pytest.mark.long), "strict"])
def client(request):
    return request.getfixturevalue(request.param)


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:Attribute's length")  # Debian 12's Pebble copies any name into the common name
@pytest.mark.parametrize("host", [HOST, LONG_HOST], ids=["short", "too long for a common name"])
def test_an_order_yields_a_certificate(client, host):
    assert names_of(client.obtain(host)) == (host,)


@pytest.mark.long
def test_an_order_is_resumed_from_every_state(client, monkeypatch):
    orders, placed, poll_seconds = client.ca.order_count(), client.place(), acme_client.POLL_SECONDS
    monkeypatch.setattr(acme_client, "POLL_SECONDS", 0.0)
    for _ in range(2):
        outcome = client.complete(placed)
        assert not isinstance(outcome, AcmeFailed) or outcome.kind == "unavailable"
        acme_client.time.sleep(getattr(client.ca, "validation_seconds", 0))
    monkeypatch.setattr(acme_client, "POLL_SECONDS", poll_seconds)
    issued = client.complete(placed)
    assert names_of(issued) == (HOST,)
    assert client.complete(placed) == issued
    assert client.ca.order_count() == orders + 1


@pytest.mark.long
async def test_a_child_process_gets_the_same_certificate(client):
    issued = client.complete(placed := client.place())
    assert await job_process.run_in_process(CompleteOrder(client.account, HOST, placed.order)) == issued


@pytest.mark.long
def test_an_order_that_the_ca_has_forgotten_is_given_up(client, clock):
    placed = client.place()
    failure = client.complete(replace(placed, order=replace(placed.order, url=placed.order.url + "x")))
    assert (failure.kind, failure.error) == ("refused", "the order is no longer valid")


@pytest.mark.long
@pytest.mark.parametrize(
    ("host", "cause", "detail"),
    [
        ("closed.example", "the CA cannot connect to port 80: ", "refused"),
        ("other.example", "the CA did not get the proxy's answer to its challenge: ", "another page"),
    ],
)
def test_a_failed_validation_gives_its_cause_and_the_cas_explanation(client, host, cause, detail):
    failure = client.obtain(host)
    assert failure.kind == "refused"
    assert failure.error.startswith(cause)
    assert detail in failure.error


@pytest.mark.long
def test_refusals_name_the_setting_at_fault(client, http_port):
    def error(host=HOST, **settings):
        return execute(PlaceOrder(replace(client.account, **settings), host, http_port=http_port)).error

    assert "refused the email address" in error(email="not an address")
    assert "does not issue for this name" in error("blocked.example")
    assert "TLS certificate" in error(ca_pem="")
    assert "TLS certificate" in error(ca_pem="garbage")
    assert "cannot reach" in error(directory=f"https://127.0.0.1:{free_port()}/dir")


@pytest.mark.long
def test_a_renewal_succeeds_whether_or_not_the_ca_lets_it_replace_the_certificate(client):
    first, foreign = chain_of(client.obtain()), sign_locally(PROXY, HOST, now=time.time())
    for replaced in (first, first, foreign):
        assert names_of(client.obtain(replaced_pem=replaced)) == (HOST,)


def test_a_certificate_that_the_ca_does_not_know_gets_no_advice(client):
    certificate = sign_locally(PROXY, "a.test", now=time.time())
    assert execute(CheckRenewal(client.account, HOST, certificate)).renew_at is None


@pytest.mark.long
def test_the_account_is_updated_only_when_the_email_changes(pebble):
    certificate, updates = sign_locally(PROXY, "a.test", now=time.time()), []
    for email in ("", "a@shop.example", "a@shop.example", "b@shop.example"):
        execute(CheckRenewal(replace(pebble.account, email=email), HOST, certificate))
        updates.append(pebble.ca.log.read_text().count("POST /my-account/"))
    assert updates[0] < updates[1] == updates[2] < updates[3]


@pytest.mark.parametrize(
    ("directory", "contact"),
    [
        (DEFAULT_ACME_DIRECTORY, ()),
        ("https://ACME-staging-v02.api.letsencrypt.org:443/directory", ()),
        ("https://ca.example/api.letsencrypt.org", ("mailto:ops@example.com",)),
    ],
)
def test_lets_encrypt_gets_no_address_that_it_could_refuse(directory, contact):
    assert replace(account_at(directory), email="ops@example.com").contact == contact


@pytest.mark.long
def test_a_slow_validation_is_requested_once_however_many_jobs_wait_for_it(strict, monkeypatch):
    monkeypatch.setattr(acme_client, "POLL_SECONDS", 4.0)
    strict.ca.validation_seconds, strict.ca.finalization_seconds = 9, 0
    placed = strict.place()
    assert [strict.complete(placed).kind for _ in range(2)] == ["unavailable"] * 2
    assert names_of(strict.complete(placed)) == (HOST,)
    assert strict.ca.statuses("challenge") == [200]


@pytest.mark.long
def test_a_conflict_on_a_reused_order_means_that_validation_is_under_way(strict):
    lost, placed = strict.place(), strict.place()
    assert placed.order.url == lost.order.url
    assert names_of(strict.complete(placed)) == (HOST,)
    assert strict.ca.statuses("challenge") == [200, 409]


@pytest.mark.long
def test_a_challenge_that_was_never_posted_is_posted_once_by_a_later_job(strict):
    strict.ca.faults["challenge"] = [(200, {}, {})]
    assert names_of(strict.complete(strict.place(), may_post_challenge=True)) == (HOST,)
    assert strict.ca.statuses("challenge") == [200, 200]


@pytest.mark.long
def test_a_validation_that_fails_just_before_a_second_post_keeps_its_cause(strict, clock):
    placed = strict.place("closed.example")
    challenge = {"type": "http-01", "token": "A" * 43, "url": placed.order.url.replace("/order/", "/challenge/")}
    authorization_url = placed.order.url.replace("/order/", "/authorization/")
    strict.ca.faults["order"] = [(200, {}, {"status": "pending", "authorizations": [authorization_url]})]
    strict.ca.faults["authorization"] = [(200, {}, {"status": "pending", "challenges": [challenge]})]
    clock.sleep(strict.ca.validation_seconds)
    assert "cannot connect to port 80" in strict.complete(placed, "closed.example", may_post_challenge=True).error
    assert strict.ca.statuses("challenge") == [200, 400]


@pytest.mark.long
@pytest.mark.parametrize(
    ("status", "kind", "text"), [("pending", "unavailable", "no route to host"), ("expired", "refused", "no route")]
)
def test_the_error_of_a_challenge_that_the_ca_may_retry_is_shown(strict, status, kind, text):
    """RFC 8555, section 8.2. Boulder neither retries nor shows an expired authorization, but other servers do."""
    placed, strict.ca.validation_seconds = strict.place(), math.inf
    error = Problem(400, "connection", "no route to host").document
    challenge = {"type": "http-01", "token": "A" * 43, "status": "processing", "error": error}
    strict.ca.faults["authorization"] = [(200, {"Retry-After": "600"}, {"status": status, "challenges": [challenge]})]
    failure = strict.complete(placed)
    assert (failure.kind, failure.retry_after_seconds) == (kind, 600 if status == "pending" else 0)
    assert text in failure.error


@pytest.mark.long
def test_an_abandoned_order_whose_validation_is_stuck_is_not_reused(strict):
    strict.ca.validation_seconds = math.inf
    stuck, strict.ca.validation_seconds = strict.place(), 1
    assert names_of(strict.obtain(abandoned_order_url=stuck.order.url)) == (HOST,)


@pytest.mark.long
def test_an_order_with_an_expired_authorization_is_given_up(strict, clock):
    strict.ca.validation_seconds = math.inf
    placed = strict.place()
    clock.sleep(8 * DAY)
    failure = strict.complete(placed)
    assert (failure.kind, failure.error) == ("refused", "the order is no longer valid")


@pytest.mark.long
def test_a_reused_authorization_needs_no_challenge(strict):
    assert strict.obtain() != strict.obtain()
    assert (strict.ca.order_count(), strict.ca.statuses("challenge")) == (2, [200])


@pytest.mark.long
def test_finalization_is_polled_no_sooner_than_the_ca_asks(strict):
    strict.ca.validation_seconds, strict.ca.finalization_seconds = 0, 30
    strict.obtain()
    assert [name for name, _ in strict.ca.requests if name != "newNonce"][-3:] == ["finalize", "order", "certificate"]


@pytest.mark.long
def test_stale_reads_neither_lose_an_order_nor_finalize_it_twice(strict):
    strict.ca.faults = {name: [Problem(404, "malformed", "not here yet").reply] for name in ("order", "authorization")}
    strict.ca.stale_reads = 2
    assert names_of(strict.obtain()) == (HOST,)
    assert strict.ca.statuses("finalize") == [200]


@pytest.mark.long
def test_a_failure_of_the_ca_after_finalization_is_not_blamed_on_the_user(strict):
    strict.ca.finalization_error = Problem(500, "serverInternal", "no timestamps from the CT logs")
    failure = strict.obtain()
    assert (failure.kind, failure.remedy) == ("refused", "The request is repeated automatically.")
    assert "no timestamps from the CT logs" in failure.error


def test_a_ca_that_refuses_every_nonce_is_unavailable(strict):
    strict.ca.bad_nonce_interval = 1
    assert strict.place().kind == "unavailable"


@pytest.mark.long
def test_too_many_failed_validations_give_the_time_to_wait(strict):
    strict.ca.validation_seconds = 0
    assert [strict.obtain("closed.example").kind for _ in range(5)] == ["refused"] * 5
    failure = strict.place("closed.example")
    assert (failure.kind, failure.retry_after_seconds) == ("rate-limited", 12 * 60)


@pytest.mark.long
def test_a_paused_name_shows_the_whole_link_and_does_not_advise_waiting(strict):
    strict.ca.limits.failures_until_pause.burst = 1
    assert [strict.obtain("closed.example").kind for _ in range(2)] == ["refused"] * 2
    failure = strict.place("closed.example")
    assert failure.kind == "rate-limited"
    assert f" {UNPAUSE_URL} " in failure.error
    assert "open the link" in failure.remedy


@pytest.mark.long
def test_a_renewal_at_the_advised_time_is_exempt_from_rate_limits(strict, clock):
    strict.ca.limits.certificates.burst, strict.ca.limits.certificates.refill_seconds = 1, 365 * DAY
    chain = chain_of(strict.obtain())
    advice = execute(CheckRenewal(strict.account, HOST, chain))
    assert advice.renew_at - clock.now == pytest.approx(60 * DAY, abs=DAY)
    assert advice.retry_after_seconds == pytest.approx(6 * 3600, abs=600)
    assert strict.place(replaced_pem=chain).kind == "rate-limited"
    assert strict.ca.statuses("newOrder") == [201, 429]
    clock.now = advice.renew_at + 1
    assert strict.place().kind == "rate-limited"
    assert names_of(strict.obtain(replaced_pem=chain)) == (HOST,)


@pytest.mark.long
@pytest.mark.parametrize(
    ("reply", "kind", "text", "seconds"),
    [
        (Problem(429, "rateLimited", "a\n\x1bb", retry_after="7200").reply, "rate-limited", ": a\\n\\u001bb", 7200),
        (Problem(429, "rateLimited", "\ud800\0" * 9999, retry_after="9" * 400).reply, "rate-limited", "[cut]", 0),
        (Problem(409, "conflict", "busy").reply, "refused", "busy (conflict)", 0),
        (Problem(400, "accountDoesNotExist", "lag").reply, "unavailable", "lag", 0),
        (Problem(500, "serverInternal", "sorry", retry_after="60").reply, "unavailable", "sorry", 60),
        (Problem(403, "userActionRequired", "", instance="https://a.invalid").reply, "refused", "//a.invalid ", 0),
        ((503, {"Retry-After": "30"}, "confidential"), "unavailable", "HTTP status 503", 30),
        ((403, {}, {"detail": "confidential"}), "refused", "unexpected response", 0),
        ((409, {}, "confidential"), "refused", "unexpected response", 0),
        ((400, {}, ["confidential"]), "refused", "unexpected response", 0),
        ((201, {}, "confidential"), "unavailable", "unexpected response", 0),
    ],
)
def test_errors_of_the_ca_are_classified(strict, reply, kind, text, seconds):
    strict.ca.faults["newOrder"] = [reply]
    failure = strict.place()
    assert (failure.kind, failure.retry_after_seconds) == (kind, seconds)
    assert text in failure.error
    assert "confidential" not in failure.error
    assert len(failure.error.encode()) < 2200


def test_a_mistyped_directory_url_is_named_as_the_cause(client):
    client.account = replace(client.account, directory=f"{client.account.directory}x")
    failure = client.place()
    assert "the URL is not an ACME directory" in failure.error
    assert "--acme-directory" in failure.remedy
    assert failure.kind == "unavailable", "no order has failed, so the backoff of orders must not grow"


@pytest.mark.long
@pytest.mark.parametrize(
    ("reply", "text"),
    [
        ((200, {}, "<html>confidential</html>"), "not an ACME directory (HTTP status 200)"),
        ((200, {}, {"status": "confidential"}), "not an ACME directory (HTTP status 200)"),
        ((403, {}, "confidential"), "not an ACME directory (HTTP status 403)"),
        (Problem(403, "unauthorized", "banned").reply, "(HTTP status 403): banned"),
        ((503, {}, "confidential"), "failed with HTTP status 503"),
        ((429, {}, "confidential"), "rate limit"),
    ],
)
def test_a_wrong_directory_is_told_from_an_outage(strict, reply, text):
    strict.ca.faults["directory"] = [reply]
    error = strict.place().error
    assert text in error
    assert "confidential" not in error


def test_subproblems_are_shown_with_their_names(strict):
    causes = [
        Problem(403, "caa", detail, identifier={"type": "dns", "value": HOST}).document for detail in ("one", "two")
    ]
    strict.ca.faults["newOrder"] = [Problem(403, "compound", "see below", subproblems=causes).reply]
    assert strict.place().error.endswith(f": see below (compound); {HOST}: one (caa); {HOST}: two (caa)")


def test_retry_after_may_be_a_date(strict, clock):
    date = formatdate(clock.now + DAY, usegmt=True)
    strict.ca.faults["newOrder"] = [Problem(429, "rateLimited", "", retry_after=date).reply]
    assert strict.place().retry_after_seconds == pytest.approx(DAY, abs=1)


@pytest.mark.parametrize(
    ("host", "cause"),
    [
        ("missing.example", "the name does not resolve"),
        ("closed.example", "port {} of 127.0.0.1 is closed"),
        ("other.example", "another server answers on port {} of 127.0.0.1 (HTTP status 200)"),
        ("redirect.example", "another server answers on port {} of 127.0.0.1 (HTTP status 302)"),
    ],
)
def test_a_failed_self_test_places_no_order(http_port, host, cause):
    port = free_port() if host == "closed.example" else http_port
    failure = execute(PlaceOrder(account_at(""), host, http_port=port))
    assert failure.error == cause.format(port)
    assert "another page" not in failure.remedy


@pytest.mark.parametrize(
    ("command", "seconds", "text"),
    [
        (("/nonexistent",), 60, "failed to start"),
        (("false",), 60, "exited"),
        ((sys.executable, "-Sc", "import signal; signal.pause()"), 0, "timed out"),
    ],
)
async def test_a_failed_process_is_an_outcome(monkeypatch, command, seconds, text):
    monkeypatch.setattr(job_process, "COMMAND", command)
    monkeypatch.setattr(job_process, "TIMEOUT_SECONDS", seconds)
    assert text in (await job_process.run_in_process(PlaceOrder(account_at(""), HOST))).error
