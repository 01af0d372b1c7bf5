"""Start the rotation of the cluster's root CA."""

from msgspec.structs import replace

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.security.root_rotation import RootRotationClient
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.root_rotation import rotate_request
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.v1.root_rotation_pb2 import RootRotationStatus


async def start_rotation(
    settings: Settings, new_ca: RootCA, *, cert_expiry_seconds: float | None, force: bool
) -> RootRotationStatus:
    """The status has no phase if `new_ca` is already the root."""
    async with connect(settings) as control:
        spec, version = None, 0
        if cert_expiry_seconds is not None:
            cluster = await control.cluster(with_tokens=False)
            spec, version = replace(cluster.spec, node_cert_expiry_seconds=cert_expiry_seconds), cluster.version
        request = rotate_request(
            certificate_pem=new_ca.certificate_pem,
            key_pem=new_ca.key_pem,
            external_cas=new_ca.external_cas,
            spec=spec,
            version=version,
            force=force,
        )
        return await RootRotationClient(control).rotate(request)
