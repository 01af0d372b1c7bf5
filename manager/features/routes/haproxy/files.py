"""The names of the files in the proxy's container, and the list of its certificates (pure)."""

import hashlib
from collections.abc import Collection, Mapping
from typing import Final

from pyswarm.manager.features.routes.haproxy.escaping import host_text

FILES_DIRECTORY: Final = "/etc/pyswarm-proxy"
RUN_DIRECTORY: Final = "/run/pyswarm-proxy"
PLACEHOLDER_FILE: Final = "placeholder.pem"


def certificate_files(certificates: Mapping[str, str]) -> dict[str, str]:
    """Return the file name of each secret by its id. The name depends on the host, so a renewal keeps it."""
    return {id: f"{digest(host)}.pem" for host, id in sorted(certificates.items(), reverse=True)}


def certificate_list(certificates: Mapping[str, str], http2_hosts: Collection[str]) -> str:
    """Each line names its host, so the other names in a certificate cannot take over another route's handshakes."""
    names = certificate_files(certificates)
    lines = [
        f"{names[id]}{' [alpn h2,http/1.1]' if host in http2_hosts else ''} {host_text(host)}\n"
        for host, id in sorted(certificates.items())
        if host
    ]
    return "".join([f"{PLACEHOLDER_FILE} placeholder.invalid\n", *lines])


def parse_certificate_list(files: Mapping[str, bytes]) -> dict[str, str]:
    """Read the path of each host's certificate in the files of `render`."""
    _placeholder, _, lines = files.get("certificates.list", b"").decode().partition("\n")
    return {host: f"{FILES_DIRECTORY}/{name}" for name, *_, host in map(str.split, lines.splitlines())}


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:16]
