"""Parse and validate `--external-ca protocol=cfssl,url=URL[,cacert=FILE][,cert=FILE,key=FILE]`."""

import csv
from collections.abc import Callable, Mapping, Sequence, Sized
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from pyswarm.common.pki.pem_files import (
    certificate_to_pem,
    key_to_pem,
    parse_certificates,
    parse_private_key,
    read_file,
)
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import ExternalCA

PROTOCOL: Final = "cfssl"
SIGN_PATH: Final = "/api/v1/cfssl/sign"
EXTERNAL_CAS_MAX: Final = 5
"""The maximum number of external CAs. Each may take 5 s to fail, and the total must fit in a joining node's timeout."""

_HOST_CHARACTERS_MAX: Final = 253
_FIELDS: Final = ("protocol", "url", "cacert", "cert", "key")
_FORMAT_REMEDY: Final = f"Write protocol=cfssl,url=https://HOST:PORT{SIGN_PATH}[,cacert=FILE][,cert=FILE,key=FILE]."

ReadFile = Callable[[str], bytes]


def parse_external_cas(texts: Sequence[str], read: ReadFile = read_file) -> tuple[ExternalCA, ...]:
    """Parse the values of a repeated `--external-ca`, and read the files that they name. Raises InvalidArgument."""
    external_cas = tuple(external_ca_from_fields(_split(text), read) for text in texts)
    check_count(external_cas)
    return external_cas


def external_ca_from_fields(fields: Mapping[str, str], read: ReadFile = read_file) -> ExternalCA:
    """Return the external CA with these `--external-ca` fields. Raises InvalidArgument."""
    if unknown := [name for name in fields if name not in _FIELDS]:
        raise InvalidArgument(f"the external CA has an unknown field {unknown[0]!r}", remedy=_FORMAT_REMEDY)
    if missing := [name for name in ("protocol", "url", *fields) if not fields.get(name)]:
        raise InvalidArgument(f"the external CA needs a value for {missing[0]}=", remedy=_FORMAT_REMEDY)
    endpoint = ExternalCA(protocol=fields["protocol"].lower(), url=fields["url"])
    _check_endpoint(endpoint)
    files = {name: (read(fields[name]), fields[name]) for name in ("cacert", "cert", "key") if name in fields}
    return _with_tls_files(endpoint, files)


def validate_external_cas(
    external_cas: Sequence[ExternalCA], stored: Sequence[ExternalCA] = ()
) -> tuple[ExternalCA, ...]:
    """Return external CAs that a client sent, with normalized PEM. Raises InvalidArgument.

    The API never returns keys, so a `stored` server that is sent back with its client certificate keeps its key.
    """
    keys = {(ca.url, ca.certificate_pem): ca.key_pem for ca in stored}
    check_count(external_cas)
    validated = []
    for ca in external_cas:
        _check_endpoint(ca)
        key_pem = ca.key_pem or keys.get((ca.url, ca.certificate_pem), "")
        pems = {"cacert": ca.ca_certificate_pem, "cert": ca.certificate_pem, "key": key_pem}
        files = {name: (pem.encode(errors="replace"), f"{name}= of {ca.url}") for name, pem in pems.items() if pem}
        validated.append(_with_tls_files(ca, files))
    return tuple(validated)


def _split(text: str) -> dict[str, str]:
    """Split one flag value. As in Docker, it is a CSV record, so a field that contains a comma is quoted."""
    try:
        record = next(csv.reader([text], skipinitialspace=True, strict=True), [])
    except csv.Error as error:
        raise InvalidArgument(f"invalid --external-ca: {error}", remedy=_FORMAT_REMEDY) from error
    fields: dict[str, str] = {}
    for position, field in enumerate(record, start=1):
        name, equals, value = field.partition("=")
        name = name.strip().lower()
        if not equals:
            raise InvalidArgument(f"field {position} of --external-ca is not NAME=VALUE", remedy=_FORMAT_REMEDY)
        if name in fields:
            raise InvalidArgument(f"--external-ca has {name}= twice", remedy="Repeat the flag for each server.")
        fields[name] = value.strip()
    return fields


def check_count(external_cas: Sized) -> None:
    if len(external_cas) > EXTERNAL_CAS_MAX:
        raise InvalidArgument(
            f"{len(external_cas)} external CAs were given", remedy=f"Give at most {EXTERNAL_CAS_MAX}."
        )


def _check_endpoint(external_ca: ExternalCA) -> None:
    if external_ca.protocol != PROTOCOL:
        raise InvalidArgument(f"unknown external CA protocol {external_ca.protocol!r}", remedy="Use protocol=cfssl.")
    url = external_ca.url
    if "@" in url:
        raise InvalidArgument(
            "the external CA's URL contains a user name or password", remedy="Authenticate with cert= and key= instead."
        )
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        # The codec raises for an empty or overlong label, as it would when connecting.
        is_valid = 0 < len(host) <= _HOST_CHARACTERS_MAX and bool(host.encode("idna")) and parts.port != 0
    except ValueError:
        is_valid = False
    if not (is_valid and url.isascii() and url.isprintable() and " " not in url):
        raise InvalidArgument(f"the external CA's URL {url!r} is not valid", remedy=_FORMAT_REMEDY)
    if parts.scheme != "https":
        raise InvalidArgument(
            f"the external CA's URL {url} does not use https",
            remedy="Start cfssl with -tls-cert and -tls-key, and write url=https://...",
        )


def _with_tls_files(external_ca: ExternalCA, files: Mapping[str, tuple[bytes, str]]) -> ExternalCA:
    """`files` maps a field's name to the file's content and to its name in errors."""
    if ("cert" in files) != ("key" in files):
        raise InvalidArgument(
            f"the external CA {external_ca.url} has only one of cert= and key=", remedy="Give both, or neither."
        )
    if "cacert" in files:
        content, source = files["cacert"]
        roots = parse_certificates(content, source=source)
        external_ca = replace(external_ca, ca_certificate_pem="".join(map(certificate_to_pem, roots)))
    if "cert" in files:
        (content, source), (key_content, key_source) = files["cert"], files["key"]
        chain, key = parse_certificates(content, source=source), parse_private_key(key_content, source=key_source)
        if chain[0].public_key() != key.public_key():
            raise InvalidArgument(
                f"the private key in {key_source} does not match the first certificate in {source}",
                remedy="Give a client certificate and its own key.",
            )
        external_ca = replace(
            external_ca, certificate_pem="".join(map(certificate_to_pem, chain)), key_pem=key_to_pem(key)
        )
    return external_ca
