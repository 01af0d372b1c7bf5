"""Run BIND in a network namespace, as the zones' name server and as the resolver. It is its own root server.

`KEY` may change the TXT records of shop.example, acme.example and slow.example by RFC 2136, and nothing in
other.example. slow.example has a secondary, which transfers the zone only after `notify`.
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import dns.message
import dns.opcode
import dns.query
import dns.rcode
import dns.rdatatype
from lib.routes.pebble import DnsServer, running_server
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.worker.kernel import namespaces

KEY = "dGhlIGtleSBvZiB0aGUgdGVzdHMnIG5hbWUgc2VydmVyIQ=="
WRONG_KEY = "YSBrZXkgdGhhdCB0aGUgc2VydmVyIGRvZXMgbm90IGhhdmUh"
FOREIGN_VALUE = "from-another-client"

_ZONES = {
    ".": "",
    "shop.example": f'_acme-challenge TXT "{FOREIGN_VALUE}"\n*.apps CNAME balancer.other.example.\n',
    "acme.example": "",
    "slow.example": "@ NS ns2.other.example.\n",
    "other.example": "ns1 A {primary}\nns2 A {secondary}\n_acme-challenge.www CNAME www.acme.example.\n"
    "_acme-challenge.loop CNAME _acme-challenge.loop\n_acme-challenge.odd CNAME a/b.acme.example.\n",
}


@dataclass(frozen=True)
class Bind:
    address: str
    namespace: Path

    @property
    def resolver(self) -> DnsServer:
        """This server as Pebble's resolver."""
        return DnsServer(f"{self.address}:53", "", ("nsenter", f"--net={self.namespace}"))

    def credentials(self, key: str = KEY) -> bytes:
        return f"auth_token=hmac-sha256:acme:{key}\nddns_server={self.address}\n".encode()

    def values(self, name: str) -> set[str]:
        answer = self.ask(dns.message.make_query(name, "TXT")).answer
        return {txt.strings[0].decode() for rrset in answer if rrset.rdtype == dns.rdatatype.TXT for txt in rrset}

    def notify(self) -> None:
        message = dns.message.make_query("slow.example", "SOA", flags=0)
        message.set_opcode(dns.opcode.NOTIFY)
        self.ask(message)

    def ask(self, message: dns.message.Message) -> dns.message.Message:
        return namespaces.within(self.namespace, lambda: dns.query.tcp(message, self.address, TIMEOUT_SECONDS))


@contextmanager
def running_primary(directory: Path, namespace: Path, address: str, *, secondary: str = "") -> Iterator[Bind]:
    config = f'key acme {{ algorithm hmac-sha256; secret "{KEY}"; }};\n'
    for zone, records in _ZONES.items():
        head = "$TTL 1\n@ SOA ns1.other.example. admin.other.example. 1 3600 3600 86400 1\n@ NS ns1.other.example.\n"
        glue = f"ns1.other.example. A {address}\n" if zone == "." else ""
        text = head + glue + records.format(primary=address, secondary=secondary or address)
        (directory / f"{zone}.zone").write_text(text)
        policy = "" if zone in (".", "other.example") else "update-policy { grant acme zonesub TXT; };"
        config += f'zone "{zone}" {{ type primary; file "{zone}.zone"; {policy} }};\n'
    with _running_named(directory, Bind(address, namespace), config, recursion="yes") as server:
        yield server


@contextmanager
def running_secondary(directory: Path, primary: Bind, address: str) -> Iterator[Bind]:
    config = f'zone "slow.example" {{ type secondary; primaries {{ {primary.address}; }}; allow-notify {{ any; }}; }};'
    with _running_named(directory, Bind(address, primary.namespace), config, recursion="no") as server:
        yield server


@contextmanager
def _running_named(directory: Path, server: Bind, config: str, *, recursion: str) -> Iterator[Bind]:
    file = directory / f"named-{server.address}.conf"
    file.write_text(
        f'options {{ directory "{directory}"; pid-file none; session-keyfile none; dnssec-validation no; notify no;\n'
        f"listen-on {{ {server.address}; }}; listen-on-v6 {{ none; }}; allow-transfer {{ any; }};\n"
        f"recursion {recursion}; allow-recursion {{ any; }}; max-cache-size 8m; }};\ncontrols {{ }};\n{config}"
    )
    log = file.with_suffix(".log")
    with running_server(server.resolver.prefix, ("named", "-g", "-4", "-n", "1", "-c", str(file)), log):
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not _is_serving(server) or " running\n" not in log.read_text():
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.02)
        yield server


def _is_serving(server: Bind) -> bool:
    try:
        return server.ask(dns.message.make_query("slow.example", "SOA")).rcode() == dns.rcode.NOERROR
    except (ConnectionError, EOFError):
        return False
