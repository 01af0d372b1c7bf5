"""The request that changes the root CA, as the CLI and the Docker API send it."""

from collections.abc import Sequence
from typing import Final

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import ExternalCA
from pyswarm.proto.model.spec import ClusterSpec
from pyswarm.proto.v1 import root_rotation_pb2 as pb
from pyswarm.proto.v1 import types_pb2

ROTATE_TIMEOUT_SECONDS: Final = 45.0
"""The leader first requests a test certificate, for which it may try five external CAs for 5 s each."""


def rotate_request(
    *,
    certificate_pem: str = "",
    key_pem: str = "",
    external_cas: Sequence[ExternalCA] = (),
    spec: ClusterSpec | None = None,
    version: int = 0,
    force: bool = False,
) -> pb.RotateRootCARequest:
    """Build the request. `spec` is written together with the CA, unless the cluster has changed since `version`."""
    return pb.RotateRootCARequest(
        certificate_pem=certificate_pem,
        key_pem=key_pem,
        external_cas=[
            pb.NewExternalCA(external_ca=to_message(ca, types_pb2.ExternalCA), key_pem=ca.key_pem)
            for ca in external_cas
        ],
        spec=None if spec is None else to_message(spec, types_pb2.ClusterSpec),
        version=version,
        force=force,
    )
