"""Run Pebble, a test ACME server, with pebble-challtestsrv as its only DNS server. No name resolves until added."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from lib.util.ports import free_port
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.manager.core.ca.root import certificate_time, certificate_to_pem, key_to_pem, new_key

# A process, so that it can run in the servers' network namespace. It waits for the server to listen.
_REQUEST = """
import ssl, sys, time, urllib.request as http
url, ca, body = sys.argv[1:]
context = ssl.create_default_context(cadata=ca) if ca else None
opener = http.build_opener(http.ProxyHandler({}), http.HTTPSHandler(context=context))
for _ in range(1200):
    try:
        sys.stdout.buffer.write(opener.open(url, body.encode() or None, 30).read())
        break
    except http.URLError as error:
        if not isinstance(error.reason, ConnectionRefusedError):
            raise
        time.sleep(0.05)
else:
    sys.exit(url + " refuses connections")
"""


@dataclass(frozen=True)
class DnsServer:
    """`hosts` maps the names that were added to their addresses."""

    address: str
    management_url: str
    prefix: Sequence[str]
    hosts: dict[str, str] = field(default_factory=dict)

    def add_host(self, name: str, address: str) -> None:
        _request(self.prefix, f"{self.management_url}/add-a", body=json.dumps({"host": name, "addresses": [address]}))
        self.hosts[name] = address


@dataclass(frozen=True)
class Pebble:
    """`ca_pem` verifies the server itself, and `root_pem()` what it issues."""

    directory_url: str
    ca_pem: str
    log: Path
    management_url: str
    prefix: Sequence[str]

    def root_pem(self) -> str:
        return _request(self.prefix, f"{self.management_url}/roots/0", ca_pem=self.ca_pem)

    def order_count(self) -> int:
        return self.log.read_text().count("Added order ")

    def order_polls(self) -> int:
        return self.log.read_text().count("POST /my-order/")


@contextmanager
def running_dns(
    directory: Path, *, address: str = "127.0.0.1", port: int = 0, prefix: Sequence[str] = ()
) -> Iterator[DnsServer]:
    """`prefix` enters a network namespace."""
    listen, management = f"{address}:{port or free_port()}", f"{address}:{free_port()}"
    # The flags differ between releases: Debian 13's also serves DNS over HTTPS, and later ones renamed -dns01.
    usage = subprocess.run(("pebble-challtestsrv", "-h"), capture_output=True, text=True, check=False).stderr
    flags = dict.fromkeys(("-defaultIPv4", "-defaultIPv6", "-http01", "-https01", "-tlsalpn01", "-doh"), "")
    flags |= {"-dns01": listen, "-dnsserver": listen, "-management": management}
    command = ("pebble-challtestsrv", *(f"{flag}={value}" for flag, value in flags.items() if flag in usage.split()))
    with running_server(prefix, command, directory / "dns.log"):
        _request(prefix, f"http://{management}/clear-a", body=json.dumps({"host": "ready.example"}))
        yield DnsServer(listen, f"http://{management}", prefix)


@contextmanager
def running_pebble(
    directory: Path, dns: DnsServer, *, http_port: int = 80, lifetime_seconds: int = 90 * 86400
) -> Iterator[Pebble]:
    """Listen on the address of `dns`, in its network namespace. Challenges go to `http_port`."""
    address = dns.address.partition(":")[0]
    listen, management = (f"{address}:{free_port()}" for _ in range(2))
    pem, config, log = (directory / f"pebble.{suffix}" for suffix in ("pem", "json", "log"))
    ca_pem = write_server_certificate(pem, address)
    settings = {
        "listenAddress": listen,
        "managementListenAddress": management,
        "certificate": str(pem),
        "privateKey": str(pem),
        "httpPort": http_port,
        "certificateValidityPeriod": lifetime_seconds,
        # Newer releases take the lifetime from here.
        "profiles": {"default": {"description": "the only profile", "validityPeriod": lifetime_seconds}},
        "domainBlocklist": ["blocked.example"],
    }
    config.write_text(json.dumps({"pebble": settings}))
    with running_server(dns.prefix, ("pebble", "-strict", "-config", str(config), "-dnsserver", dns.address), log):
        _request(dns.prefix, f"https://{listen}/dir", ca_pem=ca_pem)
        yield Pebble(f"https://{listen}/dir", ca_pem, log, f"https://{management}", dns.prefix)


def write_server_certificate(path: Path, address: str) -> str:
    """Write a key and a self-signed certificate for an IP address, and return the certificate."""
    key, name, now = new_key(), x509.Name.from_rfc4514_string("CN=test ACME server"), time.time()
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(certificate_time(now - 3600))
        .not_valid_after(certificate_time(now + 86400))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(address))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    path.write_text(key_to_pem(key) + certificate_to_pem(certificate))
    return certificate_to_pem(certificate)


@contextmanager
def running_server(prefix: Sequence[str], command: Sequence[str], log: Path) -> Iterator[None]:
    arguments = [*prefix, "setpriv", "--pdeathsig", "KILL", "--", *command]
    environment = {"PATH": os.environ["PATH"], "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"}
    with log.open("w") as output, subprocess.Popen(arguments, stdout=output, stderr=output, env=environment) as process:
        try:
            yield
        except subprocess.SubprocessError as error:
            error.add_note(f"{command[0]} logged:\n{log.read_text()[-2000:]}")
            raise
        finally:
            process.kill()


def _request(prefix: Sequence[str], url: str, *, ca_pem: str = "", body: str = "") -> str:
    command = [*prefix, sys.executable, "-S", "-c", _REQUEST, url, ca_pem, body]
    return subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
