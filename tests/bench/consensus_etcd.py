"""The etcd baseline: three members of Debian 13's etcd on loopback with mutual TLS between them, and a Go client.

The client (etcd_load.go) uses etcd's own library and is compiled here. Clients need mutual TLS only with
`has_client_tls`. etcd, that library and the Go compiler are downloaded with mmdebstrap.
"""

import functools
import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from lib.pki.certificates import CertificateMaker
from lib.util.ports import free_port
from lib.vm.vm_image import Recipe, unpacked

LOAD = Path(__file__).with_name("etcd_load.go")
ETCD = Recipe("trixie", "amd64", packages=("etcd-server", "golang-go", "golang-etcd-server-dev"))
"""These programs also run on Debian 12. Both its own etcd and that of conda-forge are of the older series 3.4."""


@functools.cache
def etcd_program() -> Path:
    return unpacked(ETCD) / "usr/bin/etcd"


def etcd_version() -> str:
    return subprocess.check_output([etcd_program(), "--version"], text=True).splitlines()[0]


def build_client(directory: Path, source: Path = LOAD) -> Path:
    """Compile a Go client; takes half a minute the first time."""
    client = directory / source.stem
    cache = Path.home() / ".cache" / "go-build"
    root = unpacked(ETCD)
    settings = {"GO111MODULE": "off", "GOPATH": f"{root}/usr/share/gocode", "GOCACHE": str(cache), "GOROOT": ""}
    subprocess.run([root / "usr/bin/go", "build", "-o", client, source], check=True, env=os.environ | settings)
    return client


class Etcd:
    def __init__(self, directory: Path, client: Path, *, has_client_tls: bool) -> None:
        self._directory = directory
        self._client = client
        self._has_client_tls = has_client_tls
        maker = CertificateMaker()
        self.client_certificates = maker.issue(directory / "client-certificates", "client")
        self._members = [(f"etcd{n}", free_port(), free_port()) for n in (1, 2, 3)]
        self._certificates = {
            name: maker.issue(directory / f"{name}-certificates", name, addresses=["127.0.0.1"])
            for name, _, _ in self._members
        }
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def urls(self) -> list[str]:
        scheme = "https" if self._has_client_tls else "http"
        return [f"{scheme}://127.0.0.1:{client}" for _, client, _ in self._members]

    @property
    def processes(self) -> list[subprocess.Popen[bytes]]:
        return list(self._processes.values())

    def start(self, place: int) -> None:
        name, _, peer = self._members[place]
        certificates = self._certificates[name]
        everybody = ",".join(f"{other}=https://127.0.0.1:{port}" for other, _, port in self._members)
        command = [
            str(etcd_program()), "--name", name, "--data-dir", str(self._directory / name),
            "--listen-client-urls", self.urls[place], "--advertise-client-urls", self.urls[place],
            "--listen-peer-urls", f"https://127.0.0.1:{peer}",
            "--initial-advertise-peer-urls", f"https://127.0.0.1:{peer}",
            "--initial-cluster", everybody,
            "--peer-cert-file", str(certificates / "node.crt"), "--peer-key-file", str(certificates / "node.key"),
            "--peer-trusted-ca-file", str(certificates / "root-ca.crt"), "--peer-client-cert-auth",
            "--max-txn-ops", "256", "--quota-backend-bytes", str(8 << 30), "--log-level", "error",
            "--log-outputs", "stderr", "--logger", "zap",
        ]  # fmt: skip
        if self._has_client_tls:
            command += [
                "--cert-file", str(certificates / "node.crt"), "--key-file", str(certificates / "node.key"),
                "--trusted-ca-file", str(certificates / "root-ca.crt"), "--client-cert-auth",
            ]  # fmt: skip
        with (self._directory / f"{name}.log").open("ab") as log:
            self._processes[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def kill(self, place: int) -> None:
        process = self._processes.pop(self._members[place][0], None)
        if process is not None:
            process.kill()
            process.wait()

    def do(self, *arguments: str, endpoints: list[str] | None = None) -> dict[str, Any]:
        command = [str(self._client), "-endpoints", ",".join(endpoints or self.urls), *arguments]
        if self._has_client_tls:
            command += ["-certificates", str(self.client_certificates)]
        done = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
        return json.loads(done.stdout) if done.stdout else {}

    def leader_url(self) -> str:
        return str(self.do("-do", "leader")["url"])

    def load(self, *, outstanding: int, value_bytes: int, changes: int, seconds: float) -> dict[str, Any]:
        return self.do(
            "-outstanding", str(outstanding), "-bytes", str(value_bytes), "-changes", str(changes),
            "-seconds", str(seconds), "-connections", str(connections(outstanding)),
        )  # fmt: skip

    def fill(self, *, entries: int, value_bytes: int, outstanding: int) -> int:
        found = self.do(
            "-do", "fill", "-entries", str(entries), "-bytes", str(value_bytes), "-outstanding", str(outstanding),
            "-connections", str(connections(outstanding)),
        )  # fmt: skip
        return int(found["index"])

    def restart_seconds(self, place: int, index: int) -> float:
        """Kill a member, start it, and return how long it takes to answer with all up to `index` applied."""
        self.kill(place)
        began = time.perf_counter()
        self.start(place)
        self.do("-do", "reach", "-index", str(index), endpoints=[self.urls[place]])
        return time.perf_counter() - began

    def pause(self) -> None:
        for process in self._processes.values():
            process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        for process in self._processes.values():
            process.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        for place in range(3):
            self.kill(place)


def connections(outstanding: int) -> int:
    """Return the connection count at which etcd did best on two cores: one per eight outstanding writes."""
    return max(1, outstanding // 8)


@contextmanager
def etcd(directory: Path, client: Path, *, has_client_tls: bool = False) -> Iterator[Etcd]:
    """A running cluster of three."""
    directory.mkdir(parents=True, exist_ok=True)
    found = Etcd(directory, client, has_client_tls=has_client_tls)
    try:
        for place in range(3):
            found.start(place)
        yield found
    finally:
        found.stop()
