"""Certificates for Docker's API are good for nothing else in the cluster."""

from pathlib import Path

import pytest
from lib.docker_api.raw_client import docker_files
from lib.pki.ca_manager import CAManager
from lib.pki.cluster_ca import ClusterCA

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.expired import renew_expired
from pyswarm.common.rpc.tls import Certificates, channel_credentials
from pyswarm.proto.errors import InvalidArgument, PermissionDenied, SwarmError
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc


@pytest.mark.parametrize(
    ("hosts", "refusal"), [((), PermissionDenied), (("10.0.0.1",), SwarmError)], ids=["client", "server"]
)
async def test_managers_reject_docker_api_certificates(
    tmp_path: Path, hosts: tuple[str, ...], refusal: type[SwarmError]
) -> None:
    async with CAManager(tmp_path).serving() as manager:
        folder = docker_files(manager.ca, tmp_path / "docker", hosts)
        shown = Certificates(*((folder / f"{name}.pem").read_bytes() for name in ("ca", "cert", "key")))
        _, csr = make_csr()
        async with open_channel(manager.api, channel_credentials(lambda: shown)) as channel:
            with pytest.raises(refusal):
                await ca_pb2_grpc.CAStub(channel).RenewNodeCertificate(ca_pb2.RenewNodeCertificateRequest(csr_pem=csr))
        with pytest.raises(PermissionDenied, match="not a node certificate"):
            await renew_expired(manager.remote, shown, csr)


@pytest.mark.parametrize(
    "host", ["swarm-manager", "Swarm-Manager.", "swarm-ca", "a1" * 12 + "b", "*", "*.example", "a b", ""]
)
def test_no_server_gets_a_name_by_which_it_could_pass_for_a_node(tmp_path: Path, host: str) -> None:
    with pytest.raises(InvalidArgument):
        docker_files(ClusterCA(), tmp_path, ["10.0.0.1", host])
