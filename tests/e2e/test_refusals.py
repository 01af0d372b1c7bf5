"""Rejected connections at the cluster's ports, and errors for bad input."""

import json
import re
import sys

import pytest
from lib.labs.cluster import SERVICE, Cluster

from pyswarm.deploy.lab.lab import records

pytestmark = pytest.mark.long

STALE_UPDATE = """
import asyncio, sys
from pyswarm.proto.errors import OutOfSequence
from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.v1 import control_pb2 as pb, control_pb2_grpc
async def main(socket, name):
    async with open_unix_channel(socket) as channel:
        control = control_pb2_grpc.ControlStub(channel)
        seen = (await control.ListServices(pb.ListServicesRequest(ids=[name]))).services[0]
        for replicas in (5, 9):
            seen.spec.mode.replicated.replicas = replicas
            await control.UpdateService(pb.UpdateServiceRequest(id=seen.id, version=seen.version, spec=seen.spec))
try:
    asyncio.run(main(*sys.argv[1:]))
except OutOfSequence as error:
    print(error)
"""
"""Two writes based on the same read of a service, as from two operators."""

PROBE = r"""
import socket, ssl, sys
port, kind, *certificates = sys.argv[1:]
empty_settings = bytes.fromhex("000000 04 00 00000000")
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
context.set_alpn_protocols(["h2"])
for folder in certificates:
    context.load_cert_chain(f"{folder}/node.crt", f"{folder}/node.key")
connection = socket.create_connection(("10.77.1.1", int(port)), 30)
try:
    if kind == "tls":
        connection = context.wrap_socket(connection)
    connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + empty_settings)
    reply = connection.recv(100)
except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
    reply = b""
is_tls_alert = reply.startswith(b"\x15\x03")
is_settings_frame = reply[3:4] == b"\x04"
print("refused" if not reply or is_tls_alert else "accepted" if is_settings_frame else reply)
"""
"""Prints "accepted" if the server speaks HTTP/2, and "refused" if it took the TCP connection and then ended it.

Any other failure is a crash.
"""


def test_a_workers_certificate_cannot_call_what_only_managers_may(cluster: Cluster):
    status, text = cluster.list_nodes_with(cluster.certificates("w1"), on="w1", to="m1")
    assert status != 0
    assert "ListNodes" in text or "manager" in text
    cluster.until(lambda: "ListNodes" in cluster.log("m1", "pyswarm-manager"), "the refusal in the log")


def test_the_administrator_of_a_manager_can_ask_another_one(cluster: Cluster):
    elsewhere = ["--host", cluster.lab.host("m1").address, "node", "ls", "--format", "json"]
    assert len(records(cluster.pyswarm(*elsewhere, on="m2"))) == len(cluster.lab.hosts)
    assert "a worker may not make this request" in cluster.refused(*elsewhere, on="w1")


def test_a_certificate_of_another_cluster_is_refused(cluster: Cluster, tmp_path):
    make = [sys.executable, "-m", "pyswarm.manager.member.bootstrap", "--root", str(tmp_path)]
    host = cluster.lab.host("w1")
    host.run(*make, input='{"advertise_addr": "10.77.2.1"}')
    certificates = tmp_path / "var/lib/pyswarm/certificates"
    status, text = cluster.list_nodes_with(certificates, on="w1", to="m1")
    assert status != 0
    assert "not from this cluster" in text
    # The probe does not verify the server, so it is the server that must refuse.
    _assert_refused_without_harm(cluster, "tls", str(certificates))


def test_tls_without_a_certificate_is_refused(cluster: Cluster):
    _assert_refused_without_harm(cluster, "tls")


def test_plain_tcp_is_refused(cluster: Cluster):
    _assert_refused_without_harm(cluster, "plain")


def test_the_raft_port_takes_only_managers_of_this_cluster(cluster: Cluster):
    lines = len(cluster.log("m1", "pyswarm-manager").splitlines())
    certificates = cluster.certificates("w1")
    assert _probe(cluster, 7946, "tls", str(certificates)) == "refused"
    _handshake_refusal_is_logged(cluster, lines)


def _assert_refused_without_harm(cluster: Cluster, *arguments: str) -> None:
    assert _probe(cluster, 2377, *arguments) == "refused"

    assert _probe(cluster, 2377, "tls", str(cluster.certificates("w1"))) == "accepted"
    through_m1 = ["--host", cluster.lab.host("m1").address, "node", "ls", "--format", "json"]
    nodes = records(cluster.pyswarm(*through_m1, on="m2"))
    assert [node["Status"] for node in nodes] == ["Ready"] * len(cluster.lab.hosts)


def _probe(cluster: Cluster, port: int, *arguments: str) -> str:
    return cluster.lab.host("w1").run(sys.executable, "-c", PROBE, str(port), *arguments).stdout.strip()


def _handshake_refusal_is_logged(cluster: Cluster, lines_before: int) -> None:
    def logged() -> bool:
        fresh = cluster.log("m1", "pyswarm-manager").splitlines()[lines_before:]
        return any(re.search(r"refused|handshake", line, re.IGNORECASE) for line in fresh)

    cluster.until(logged, "the refusal in the log")


def test_wrong_and_rotated_tokens_are_distinguished_from_an_unreachable_manager(cluster: Cluster):
    token = cluster.pyswarm("join-token", "-q", "worker").strip()
    cluster.pyswarm("leave", "--force", on="w2")
    node = next(n for n in cluster.nodes() if n["Hostname"] == "w2")
    try:
        other = token[:-1] + ("a" if token[-1] != "a" else "b")
        assert "token" in cluster.refused("join", "--token", other, "10.77.1.1:2377", on="w2")
        leader = cluster.leader()
        cluster.until(lambda: "join refused" in cluster.log(leader, "pyswarm-manager"), "the refusal in the log")
        digest = token.split("-")
        foreign = "-".join([*digest[:2], digest[2][::-1], digest[3]])
        assert "cluster" in cluster.refused("join", "--token", foreign, "10.77.1.1:2377", on="w2")
        assert "10.77.9.9" in cluster.refused("join", "--token", token, "10.77.9.9:2377", on="w2")
        cluster.pyswarm("join-token", "--rotate", "worker")
        complaint = cluster.refused("join", "--token", token, "10.77.1.1:2377", on="w2")
        assert "token" in complaint
        assert "join-token" in complaint, "the remedy is missing"
        # Nothing half-made: the node still belongs to no cluster.
        assert not (cluster.lab.host("w2").state / "var/lib/pyswarm/node.json").exists()
    finally:
        fresh = cluster.pyswarm("join-token", "-q", "worker").strip()
        cluster.pyswarm("join", "--token", fresh, "--advertise-addr", "10.77.2.2", "10.77.1.1:2377", on="w2")
        cluster.until(
            lambda: next(n for n in cluster.nodes() if n["ID"] == node["ID"])["Status"] != "Ready",
            "the old w2 gone",
        )
        cluster.pyswarm("node", "rm", node["ID"])


@pytest.mark.parametrize(
    ("text", "words"),
    [
        pytest.param("services:\n  web:\n   image: [\n", ["bad.yaml:4", "line 4"], id="malformed YAML names its line"),
        pytest.param(
            "services:\n  web:\n    image: a\n    imagee: b\n", ["imagee", "image"], id="an unknown key is named"
        ),
        pytest.param("services:\n  web:\n    image: 'A B'\n", ["reference"], id="a bad image reference"),
        pytest.param(
            "services:\n  web:\n    image: registry:5000/web:1\n    ports: ['8080:80']\n", ["8080"], id="a port in use"
        ),
    ],
)
def test_a_bad_stack_file_is_refused_and_leaves_nothing(web: Cluster, tmp_path, text, words):
    file = tmp_path / "bad.yaml"
    file.write_text(text)
    complaint = web.refused("stack", "deploy", "-c", str(file), "bad", on="m1")
    for word in words:
        assert word in complaint, complaint
    assert "bad" not in [stack["Name"] for stack in records(web.pyswarm("stack", "ls", "--format", "json"))]


def test_a_missing_image_and_a_name_clash_are_explained(web: Cluster):
    complaint = web.refused("service", "create", "--name", SERVICE, "registry:5000/web:1", on="m1")
    assert SERVICE in complaint
    assert "exists" in complaint or "taken" in complaint

    complaint = web.refused(
        "service", "create", "--name", "ghost", "--restart-condition", "none", "registry:5000/none:1", on="m1"
    )
    assert "registry:5000/none:1" in complaint
    web.pyswarm("service", "rm", "ghost")


def test_the_second_of_two_updates_based_on_one_read_is_refused_and_changes_nothing(web: Cluster):
    # The managers write to the service themselves when its deployment has proved stable.
    web.until(lambda: '"updating"' not in web.pyswarm("service", "inspect", SERVICE), "the update to end")
    host = web.lab.host("m2")
    socket = str(host.state / "run/pyswarm/manager.sock")
    complaint = host.run(sys.executable, "-c", STALE_UPDATE, socket, SERVICE).stdout
    assert f"service {SERVICE} is at version" in complaint
    assert "read it again" in complaint, "the remedy is missing"
    spec = json.loads(web.pyswarm("service", "inspect", SERVICE))[0]["Spec"]
    assert spec["Mode"]["Replicated"]["Replicas"] == 5
