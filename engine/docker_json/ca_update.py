"""Derive the requested root CA change from the `CAConfig` of `POST /swarm/update` (pure). The manager validates it."""

from collections.abc import Callable

from msgspec import Struct

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.engine.docker_json.swarm_json import EXTERNAL_CA_PATHS, FORCE_ROTATE
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Cluster, ExternalCA, RootCA
from pyswarm.proto.model.spec import ClusterSpec

ReadServers = Callable[[RecordingObject, RootCA], tuple[ExternalCA, ...]]
"""Returns the `ExternalCAs` of a `CAConfig`, with the files that their options name."""


class CAUpdate(Struct, frozen=True):
    """A requested change of the root CA. If it has no certificate, the managers generate a new CA."""

    certificate_pem: str = ""
    key_pem: str = ""
    external_cas: tuple[ExternalCA, ...] = ()


def read_ca_update(
    body: RecordingObject, cluster: Cluster, spec: ClusterSpec, read_servers: ReadServers
) -> CAUpdate | None:
    """Return None if the CA stays as it is. `spec` is `body` as parsed by `read_cluster`. Raises InvalidArgument.

    Clients send back the `ExternalCAs` that they have read, even when they set a new key or `ForceRotate`.
    """
    config, root_ca = body.inner("CAConfig"), cluster.root_ca
    certificate_pem, key_pem = config.text("SigningCACert"), config.text("SigningCAKey")
    if key_pem:
        return CAUpdate(certificate_pem, key_pem)
    if certificate_pem:
        return CAUpdate(certificate_pem, external_cas=read_servers(config, root_ca))
    is_forced = spec.without_effect.get(FORCE_ROTATE) != cluster.spec.without_effect.get(FORCE_ROTATE)
    if not _changes_external_cas(config, root_ca, spec):
        return CAUpdate() if is_forced else None
    if is_forced:
        raise InvalidArgument(
            "CAConfig.ForceRotate generates a new root CA, which the new CAConfig.ExternalCAs cannot sign for",
            remedy="Send their root certificate as SigningCACert (`--ca-cert`), or leave them out.",
        )
    return CAUpdate(root_ca.certificate_pem, external_cas=read_servers(config, root_ca))


def _changes_external_cas(config: RecordingObject, root_ca: RootCA, spec: ClusterSpec) -> bool:
    if any(path in spec.without_effect for path in EXTERNAL_CA_PATHS):
        return False  # an earlier release stored these external CAs, but never used them
    servers = [server for server in (*config.each("ExternalCAs"), config.inner("ExternalCA")) if server]
    is_same = [server.text("URL") for server in servers] == [ca.url for ca in root_ca.external_cas]
    return bool(servers) and (not is_same or any(server.text_map("Options") for server in servers))
