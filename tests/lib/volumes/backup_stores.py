"""Real object stores for restic: SeaweedFS for S3, and Azurite for Azure Blob Storage. Run this file to install them.

Each runs in namespaces of its own that have only a loopback interface, and restic is started inside them.
"""

import base64
import json
import os
import shlex
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

PREFIX = Path(__file__).parents[3] / "build/backup-stores"
PACKAGES = ("seaweedfs=4.18", "restic=0.18.1", "nodejs=26.10.0")
AZURITE_VERSION = "3.37.0"
NEW_RESTIC = PREFIX / "bin/restic"

_AZURITE = PREFIX / f"azurite-{AZURITE_VERSION}"
_AZURITE_BLOB = _AZURITE / "node_modules/.bin/azurite-blob"
_ACCOUNT = "pyswarmtest"
# restic 0.14 cannot be given another endpoint, so this name is loopback inside the namespace.
_AZURE_HOST = f"{_ACCOUNT}.blob.core.windows.net"
_SECRET = base64.b64encode(b"a secret for tests of the backup stores").decode()
_SERVE = 'ip link set lo up && mount --bind hosts /etc/hosts && echo ready && exec "$@" > log 2>&1'


@dataclass(frozen=True)
class ObjectStore:
    """`enter` is the beginning of a command that can reach the store."""

    url: str
    credentials: dict[str, str]
    secret_variable: str
    enter: tuple[str, ...]

    def write_restic_wrapper(self, path: Path, program: str, *options: str) -> None:
        path.write_text(f'#!/bin/sh\nexec {shlex.join((*self.enter, program, *options))} "$@"\n')
        path.chmod(0o755)


@contextmanager
def seaweedfs(folder: Path) -> Iterator[ObjectStore]:
    """The access key `reader` has the same secret, and may only list and read."""
    identities = [
        {"name": name, "credentials": [{"accessKey": name, "secretKey": _SECRET}], "actions": actions}
        for name, actions in (("writer", ["Admin", "Read", "List", "Write"]), ("reader", ["Read", "List"]))
    ]
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    server = (str(PREFIX / "bin/weed"), "server", f"-dir={folder}", "-ip=127.0.0.1", "-s3", "-s3.config=s3.json")
    limits = ("-master.volumeSizeLimitMB=64", "-volume.max=100", "-master.telemetry=false")
    with _serving(folder, (*server, *limits), "http://127.0.0.1:8333") as enter:
        credentials = {"AWS_ACCESS_KEY_ID": "writer", "AWS_SECRET_ACCESS_KEY": _SECRET}
        yield ObjectStore("s3:http://127.0.0.1:8333/backups", credentials, "AWS_SECRET_ACCESS_KEY", enter)


@contextmanager
def azurite(folder: Path) -> Iterator[ObjectStore]:
    subject = ("-subj", "/CN=azurite", "-addext", f"subjectAltName=DNS:{_AZURE_HOST}")
    request = ("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "key.pem", "-out", "cert.pem")
    subprocess.run([*request, *subject], cwd=folder, check=True, capture_output=True)
    server = ("env", f"AZURITE_ACCOUNTS={_ACCOUNT}:{_SECRET}", str(PREFIX / "bin/node"), str(_AZURITE_BLOB))
    options = ("--blobPort", "443", "--cert", "cert.pem", "--key", "key.pem", "--disableTelemetry")
    with _serving(folder, (*server, *options), "--cacert", f"{folder}/cert.pem", f"https://{_AZURE_HOST}") as enter:
        credentials = {"AZURE_ACCOUNT_NAME": _ACCOUNT, "AZURE_ACCOUNT_KEY": _SECRET}
        trusting = (*enter, f"SSL_CERT_FILE={folder}/cert.pem")
        yield ObjectStore("azure:backups:", credentials, "AZURE_ACCOUNT_KEY", trusting)


@contextmanager
def _serving(folder: Path, command: Sequence[str], *probe: str) -> Iterator[tuple[str, ...]]:
    (folder / "hosts").write_text(f"127.0.0.1 localhost {_AZURE_HOST}\n")
    isolated = ("setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--mount", "sh", "-c", _SERVE, "sh", *command)
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "TMPDIR": str(folder)}
    with subprocess.Popen(isolated, cwd=folder, env=environment, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout.readline() == b"ready\n"
            # A new mount namespace each time, as the server's lacks the pools that were mounted after its start.
            bind_hosts = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')
            enter = ("nsenter", f"--target={server.pid}", "--net", *bind_hosts, f"{folder}/hosts")
            enter += ("env", "NO_PROXY=*", "no_proxy=*")
            curl = ("curl", "-s", "--retry", "120", "--retry-delay", "1", "--retry-connrefused", *probe)
            answered = subprocess.run([*enter, *curl], capture_output=True, check=False)
            assert answered.returncode == 0, (folder / "log").read_text()[-2000:]
            yield enter
        finally:
            server.kill()


def _install() -> None:
    from lib.util.conda_forge import install_packages

    if not install_packages(PREFIX, PACKAGES):
        sys.exit("Install micromamba, then run this again.")
    if not _AZURITE_BLOB.exists():
        options = (f"--prefix={_AZURITE}", "--ignore-scripts", "--no-audit", "--no-fund", "--loglevel=error")
        environment = {**os.environ, "PATH": f"{PREFIX}/bin:{os.environ['PATH']}"}
        subprocess.run(["npm", "install", *options, f"azurite@{AZURITE_VERSION}"], env=environment, check=True)


if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])
    _install()
