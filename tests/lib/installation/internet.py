"""A small internet for a machine that has no other link: a registry, a package index and a proxy, under a private CA.

They run in a network namespace of their own. Only the machine's stub resolver knows their names, as with a VPN.
"""

import select
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
from cryptography import x509
from lib.installation.wheels import make_wheel
from lib.pki.imported_cas import make_ca
from lib.vm.vm_node import until

from pyswarm.deploy.lab.images import Image, write_layout
from pyswarm.worker.kernel import namespaces

MACHINE, SERVER, STUB_RESOLVER = "10.0.0.23", "10.0.0.1", "127.0.0.53"
"""A home network that lies in pyswarm's default address pool."""
LINK_LOCAL = "169.254.7.7"
"""The server has this address too."""
_NAME = "packages.example.test"
REGISTRY, INDEX, PROXY = f"{_NAME}:5443", f"https://{_NAME}/simple", f"http://dev:pa%24s@{_NAME}:3128"
_WHEEL = "greeting-1.0-py3-none-any.whl"
_REGISTRY_CONFIG = """\
version: 0.1
log: {{level: error, accesslog: {{disabled: true}}}}
storage: {{filesystem: {{rootdirectory: {folder}/storage}}}}
http: {{addr: ":5443", tls: {{certificate: {folder}/server.pem, key: {folder}/server-key.pem}}}}
"""


class Internet:
    def __init__(self, folder: Path, pid: int, ca_pem: str) -> None:
        self.ca_pem = ca_pem
        self.namespace = Path(f"/proc/{pid}/ns/net")
        self.queries: list[str] = []
        self.tunnels: list[str] = []
        """The HOST:PORT of each request to the proxy."""
        self._folder = folder
        self._pid = pid

    def push(self, image: Image, name: str) -> str:
        write_layout(image, self._folder / "image.tar", "image")
        copy = f"skopeo --insecure-policy copy -q --dest-tls-verify=false oci-archive:{self._folder}/image.tar"
        _shell(self.namespace, f"{copy} docker://127.0.0.1:5443/{name}")
        return f"{REGISTRY}/{name}"

    def packets_received(self) -> int:
        return int(Path(f"/proc/{self._pid}/net/dev").read_text().partition("lan:")[2].split()[1])

    def reaches(self, address: str, port: int) -> bool:
        with namespaces.within(self.namespace, socket.socket) as client:
            client.settimeout(5)
            return client.connect_ex((address, port)) == 0


@contextmanager
def internet_for(machine_pid: int, folder: Path) -> Iterator[Internet]:
    """Give the network namespace of that process an `eth0`, a default route and a stub resolver."""
    ca, machine = make_ca("Example Company"), Path(f"/proc/{machine_pid}/ns/net")
    names = x509.SubjectAlternativeName([x509.DNSName(_NAME)])
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*make_ca(_NAME, parent=ca, is_ca=False, extensions=[names]).write(folder, "server"))
    (folder / "registry.yml").write_text(_REGISTRY_CONFIG.format(folder=folder))
    script = f"ip link set lo up; echo; exec docker-registry serve {folder}/registry.yml &> {folder}/registry.log"
    command = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "bash", "-ec", script]
    with ExitStack() as stack:
        registry = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        stack.callback(registry.kill)
        assert registry.stdout.readline(), "the namespace was not created"
        internet = Internet(folder, registry.pid, ca.certificate_pem)
        _shell(
            internet.namespace,
            f"ip link add lan type veth peer name eth0 netns {machine_pid}; ip link set lan up;"
            f"ip address add {SERVER}/24 dev lan; ip address add {LINK_LOCAL} dev lan",
        )
        _shell(
            machine,
            "echo 1 > /proc/sys/net/ipv6/conf/eth0/disable_ipv6;"  # it would send packets by itself
            f"ip link set eth0 up; ip address add {MACHINE}/24 dev eth0; ip route add default via {SERVER}",
        )
        index = namespaces.within(internet.namespace, lambda: socketserver.ThreadingTCPServer(("", 443), _Index))
        index.socket = tls.wrap_socket(index.socket, server_side=True, do_handshake_on_connect=False)
        proxy = namespaces.within(internet.namespace, lambda: socketserver.ThreadingTCPServer(("", 3128), _Proxy))
        resolver = namespaces.within(machine, lambda: socketserver.UDPServer((STUB_RESOLVER, 53), _Resolver))
        for server in (index, proxy, resolver):
            server.internet, server.daemon_threads = internet, True
            threading.Thread(target=stack.enter_context(server).serve_forever, daemon=True).start()
            stack.callback(server.shutdown)
        until("the registry", lambda: internet.reaches("127.0.0.1", 5443))
        yield internet


class _Resolver(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        response = dns.message.make_response(dns.message.from_wire(self.rfile.read()), recursion_available=True)
        (question,) = response.question
        self.server.internet.queries.append(str(question.name))
        if str(question.name) != f"{_NAME}.":
            response.set_rcode(dns.rcode.NXDOMAIN)
        elif question.rdtype == dns.rdatatype.A:
            response.answer.append(dns.rrset.from_text(question.name, 1, "IN", "A", SERVER))
        self.wfile.write(response.to_wire())


class _Index(BaseHTTPRequestHandler):
    """Has the one package `greeting`."""

    def do_GET(self) -> None:
        is_wheel = self.path.endswith(_WHEEL)
        body = _wheel() if is_wheel else f'<!DOCTYPE html><a href="/{_WHEEL}">{_WHEEL}</a>'.encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/zip" if is_wheel else "text/html")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class _Proxy(BaseHTTPRequestHandler):
    def do_CONNECT(self) -> None:
        internet = self.server.internet
        if "Proxy-Authorization" not in self.headers:
            self.send_error(407)
            return
        internet.tunnels.append(self.path)
        with namespaces.within(internet.namespace, socket.socket) as server, suppress(ConnectionError):
            server.connect((SERVER, int(self.path.rpartition(":")[2])))
            self.send_response(200)
            self.end_headers()
            peers = {server: self.connection, self.connection: server}
            while data := (source := select.select(list(peers), [], [])[0][0]).recv(1 << 16):
                peers[source].sendall(data)


def _wheel() -> bytes:
    return make_wheel("greeting", "1.0", files={"greeting.py": "TEXT = 'hello from the index'\n"})


def _shell(namespace: Path, script: str) -> None:
    subprocess.run(["nsenter", f"--net={namespace}", "sh", "-ec", script], check=True)
