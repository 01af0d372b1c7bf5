"""Docker's `CAConfig`: the CA of a new swarm, and `ExternalCAs`.

In Docker's API, an external CA's `CACert` is the CA that it signs for. Docker's CLI 20.10 sends it empty at `swarm
init`, regardless of `cacert=`, but passes unknown fields on as `Options`. So files are named by options, and read on
the node that serves the request.
"""

from collections.abc import Sequence
from typing import Final

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.pki.external_ca import ReadFile, check_count, external_ca_from_fields
from pyswarm.common.pki.imported_ca import import_ca
from pyswarm.common.pki.pem_files import read_regular_file
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import ExternalCA, RootCA

_CA_OPTION: Final = "ca-cert"
_FIELD_OF_OPTION: Final = {"tls-ca": "cacert", "cert": "cert", "key": "key"}
"""Maps each option to the corresponding field of `pyswarm init --external-ca`."""


def read_new_ca(config: RecordingObject, read: ReadFile = read_regular_file, *, now: float) -> RootCA | None:
    """Return the CA that a `swarm init` request supplies, or None to generate one. Raises InvalidArgument."""
    external_cas, key = read_external_cas(config, read), config.text("SigningCAKey")
    certificates = _ca_certificates(config, read)
    if not certificates:
        if external_cas or key:
            raise InvalidArgument(
                f"{'an external CA' if external_cas else 'SigningCAKey'} needs the CA's certificate",
                remedy=f"Add {_CA_OPTION}=FILE to --external-ca, with an absolute path on the node, or set "
                "SigningCACert. Docker's CLI 20.10 does not send cacert=.",
            )
        return None
    key_content = key.encode(errors="replace") if key else None
    roots = {
        import_ca(content, key_content, external_cas, now=now, certificate_source=source, key_source="SigningCAKey")
        for source, content in certificates
    }
    if len(roots) > 1:
        raise InvalidArgument(
            "the request names different CA certificates", remedy="All external CAs must use the same root certificate."
        )
    return roots.pop()


def read_external_cas(
    config: RecordingObject, read: ReadFile = read_regular_file, stored: Sequence[ExternalCA] = ()
) -> tuple[ExternalCA, ...]:
    """Return the request's external CAs. Raises InvalidArgument.

    If an entry has the URL of a `stored` CA and names no files, it keeps the stored TLS settings, because clients send
    back the spec that they have read.
    """
    by_url = {ca.url: ca for ca in stored}
    entries = _entries(config)
    check_count(entries)
    external_cas = []
    for entry in entries:
        files = {_FIELD_OF_OPTION[name]: path for name, path in _options(entry).items() if name != _CA_OPTION}
        fields = {"protocol": entry.text("Protocol") or "cfssl", "url": entry.text("URL"), **files}
        external_ca = external_ca_from_fields(fields, read)
        external_cas.append(external_ca if files else by_url.get(external_ca.url, external_ca))
    return tuple(external_cas)


def _ca_certificates(config: RecordingObject, read: ReadFile) -> list[tuple[str, bytes]]:
    """Return (source name for error messages, content) for each CA certificate in the request."""
    texts = [("SigningCACert", config.text("SigningCACert"))]
    texts += [("CACert", entry.text("CACert")) for entry in _entries(config)]
    paths = [path for entry in _entries(config) if (path := _options(entry).get(_CA_OPTION))]
    return [
        *((name, text.encode(errors="replace")) for name, text in texts if text),
        *((path, read(path)) for path in dict.fromkeys(paths)),
    ]


def _entries(config: RecordingObject) -> list[RecordingObject]:
    single = config.inner("ExternalCA")  # docker-py's spelling below API 1.25
    return [*config.each("ExternalCAs"), *([single] if single else [])]


def _options(entry: RecordingObject) -> dict[str, str]:
    options = {name.lower(): path for name, path in entry.text_map("Options").items()}
    for name, path in options.items():
        if name != _CA_OPTION and name not in _FIELD_OF_OPTION:
            raise InvalidArgument(
                f"the external CA has an unknown option {name!r}",
                remedy=f"Use {_CA_OPTION}, {', '.join(_FIELD_OF_OPTION)}: each names a file on the node.",
            )
        if not path.startswith("/") or "\n" in path:
            raise InvalidArgument(
                f"the external CA's option {name} is not an absolute path", remedy="Name a file on the node."
            )
    return options
