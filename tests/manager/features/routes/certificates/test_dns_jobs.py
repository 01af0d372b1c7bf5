"""The jobs of a DNS-01 challenge against Pebble and BIND, in a network namespace."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Timer

import dns.resolver
import pytest
from lib.routes.bind import FOREIGN_VALUE, KEY, WRONG_KEY, running_primary, running_secondary
from lib.routes.pebble import running_pebble
from lib.routes.route_api import PROXY
from msgspec.structs import replace

from pyswarm.manager.features.routes.certificates import acme_client, dns_lookup, job_process, jobs
from pyswarm.manager.features.routes.certificates.job_main import execute
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.worker.kernel import namespaces

pytestmark = [pytest.mark.long, pytest.mark.skipif(os.geteuid() != 0, reason="needs root: makes a network namespace")]

PRIMARY, SECONDARY = "127.0.0.1", "127.0.0.2"
DONE = jobs.DnsJobDone()


class Client:
    def __init__(self, bind, ca):
        self.bind = bind
        keys = PROXY.account_key_pem, PROXY.account_thumbprint
        self.account = jobs.AcmeAccount(ca.directory_url, "", ca.ca_pem, *keys, jobs.DnsCredentials("ddns", "dns", "1"))

    def place(self, host):
        return self._run(jobs.PlaceOrder(self.account, host))

    def write(self, placed, key=KEY):
        return self._run(jobs.WriteRecord(self.account, "", placed.record, self._credentials(key)))

    def remove(self, placed, key=KEY):
        return self._run(jobs.RemoveRecord("", placed.record, self._credentials(key)))

    def complete(self, placed, host, **fields):
        return self._run(jobs.CompleteOrder(self.account, host, placed.order, record=placed.record, **fields))

    def _credentials(self, key):
        return replace(self.account.dns, data=self.bind.credentials(key))

    def _run(self, job):
        return namespaces.within(self.bind.namespace, lambda: execute(job))


@pytest.fixture(scope="module")
def bind(tmp_path_factory):
    script = f"ip link set lo up && ip address add {SECONDARY}/8 dev lo && echo && exec cat"
    with subprocess.Popen(
        ("unshare", "--net", "sh", "-c", script), stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as sh:
        assert sh.stdout.readline()
        namespace = Path(f"/proc/{sh.pid}/ns/net")
        with running_primary(tmp_path_factory.mktemp("bind"), namespace, PRIMARY, secondary=SECONDARY) as server:
            yield server


@pytest.fixture(scope="module")
def client(bind, tmp_path_factory):
    with running_pebble(tmp_path_factory.mktemp("pebble"), bind.resolver) as ca:
        yield Client(bind, ca)


@pytest.fixture(autouse=True)
def settings_of_the_child(monkeypatch):
    resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers = [PRIMARY]
    monkeypatch.setattr(dns.resolver, "default_resolver", resolver)
    monkeypatch.setattr(dns_lookup, "_POLL_INTERVAL_SECONDS", 0.05)
    monkeypatch.setattr(dns_lookup, "_QUERY_SECONDS", 0.5)
    monkeypatch.setattr(acme_client, "PROPAGATION_SECONDS", 0.2)
    for name, value in job_process._DNS_ENVIRONMENT.items():
        monkeypatch.setenv(name, value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_credentials_saved_on_windows_are_read(encoding):
    data = f"auth_token=hmac-sha256:acme:QUJD\r\nddns_server={PRIMARY}\r\n".encode(encoding)
    assert execute(jobs.CheckProvider(jobs.DnsCredentials("ddns", "dns", "id", data))) == jobs.DnsJobDone()


def names_of(issued):
    return set(inspect_pem(issued.pem.encode()).names)


def test_a_wildcard_and_its_apex_share_a_name_and_leave_other_values_alone(client, bind):
    name, wildcard, apex = "_acme-challenge.shop.example", client.place("*.shop.example"), client.place("shop.example")
    assert bind.values(name) == {FOREIGN_VALUE}
    assert [client.write(placed) for placed in (wildcard, apex, apex)] == [DONE] * 3
    assert bind.values(name) == {FOREIGN_VALUE, wildcard.record.value, apex.record.value}
    assert names_of(client.complete(wildcard, "*.shop.example")) == {"*.shop.example"}
    assert client.remove(wildcard) == DONE
    assert bind.values(name) == {FOREIGN_VALUE, apex.record.value}
    assert names_of(client.complete(apex, "shop.example")) == {"shop.example"}
    assert client.remove(apex) == client.remove(apex) == DONE
    assert bind.values(name) == {FOREIGN_VALUE}


@pytest.mark.parametrize(
    ("host", "name", "zone"),
    [
        ("www.other.example", "www.acme.example", "acme.example"),
        ("*.apps.shop.example", "_acme-challenge.apps.shop.example", "shop.example"),
    ],
)
def test_a_cname_is_followed_unless_it_comes_from_a_wildcard(client, host, name, zone):
    placed = client.place(host)
    assert (placed.record.name, placed.record.zone) == (name, zone)
    assert client.write(placed) == DONE
    assert names_of(client.complete(placed, host)) == {host}


@pytest.mark.parametrize(
    ("host", "cause"),
    [("loop.other.example", "form a loop"), ("a.typo.example", "no DNS zone"), ("odd.other.example", "characters")],
)
def test_a_name_without_a_place_for_the_record_is_not_ordered(client, host, cause):
    assert cause in client.place(host).error


@pytest.mark.thorough
def test_the_challenge_waits_for_a_slow_secondary(bind, tmp_path, monkeypatch):
    with (
        running_secondary(tmp_path, bind, SECONDARY) as secondary,
        running_pebble(tmp_path, secondary.resolver) as ca,
        ThreadPoolExecutor() as pool,
    ):
        client = Client(bind, ca)
        placed = client.place("slow.example")
        client.write(placed)
        failure = client.complete(placed, "slow.example")
        assert (failure.kind, "has not reached ns2.other.example" in failure.error) == ("unavailable", True)
        assert "POST /chalZ/" not in ca.log.read_text()
        monkeypatch.setattr(acme_client, "PROPAGATION_SECONDS", 30)
        completed = pool.submit(client.complete, placed, "slow.example")
        secondary.notify()
        assert names_of(completed.result()) == {"slow.example"}
        assert "POST /chalZ/" in ca.log.read_text()


@pytest.mark.thorough
def test_the_wait_covers_a_ca_whose_view_of_the_zone_lags(bind, tmp_path, monkeypatch):
    """As with anycast, the leader cannot ask the instance that the CA asks."""
    monkeypatch.setattr(dns_lookup, "_name_servers", lambda _zone: {"ns1": [PRIMARY]})
    with running_secondary(tmp_path, bind, SECONDARY) as secondary, running_pebble(tmp_path, secondary.resolver) as ca:
        client, outcomes = Client(bind, ca), []
        for wait_seconds in (0, 5):
            placed = client.place("lag.slow.example")
            client.write(placed)
            (transfer := Timer(2, secondary.notify)).start()
            outcomes.append(client.complete(placed, "lag.slow.example", wait_seconds=wait_seconds))
            transfer.cancel()
    assert "--dns-wait" in outcomes[0].remedy
    assert names_of(outcomes[1]) == {"lag.slow.example"}


@pytest.mark.thorough
def test_a_name_server_that_is_down_only_delays_the_challenge(client):
    placed = client.place("a.slow.example")
    client.write(placed)
    assert names_of(client.complete(placed, "a.slow.example")) == {"a.slow.example"}


def test_a_wrong_key_is_named_and_fails_a_removal_only_while_the_value_exists(client):
    placed = client.place("key.shop.example")
    failure = client.write(placed, WRONG_KEY)
    assert (
        "failed to write the TXT record _acme-challenge.key.shop.example: it rejected the credentials" in failure.error
    )
    assert "pyswarm secret rotate dns FILE" in failure.remedy
    assert WRONG_KEY not in repr(failure)
    assert client.remove(placed, WRONG_KEY) == DONE
    client.write(placed)
    assert "failed to remove" in client.remove(placed, WRONG_KEY).error


def test_an_update_that_the_server_refuses_is_noticed_although_the_library_reports_success(client):
    placed = client.place("other.example")
    client.write(placed)
    failure = client.complete(placed, "other.example")
    assert "no name server has it" in failure.error
    assert "may change zone other.example" in failure.remedy


def test_a_providers_exception_and_output_are_not_passed_on(client, bind, capfd):
    """The library puts the server's address into its exceptions, as other providers do with tokens in URLs."""
    data = f"auth_token=token-{KEY}\npdns_server=http://{PRIMARY}:1/token-{KEY}\n".encode()
    record = replace(client.place("api.shop.example").record, provider="powerdns")
    job = jobs.WriteRecord(client.account, "", record, jobs.DnsCredentials("powerdns", "dns", "1", data))
    failure = namespaces.within(bind.namespace, lambda: execute(job))
    assert "cannot reach it" in failure.error
    assert "token-" not in repr((failure, job, capfd.readouterr()))
