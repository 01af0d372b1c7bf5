"""Users on a lab: how soon their idle streams end (the times are printed), and that a backup keeps them."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

import pytest
from lib.labs.cluster import Cluster

from pyswarm.deploy.lab.lab import records

pytestmark = pytest.mark.exhaustive

REVOKED_SECONDS = 1.0
ISOLATED_SECONDS = 10.0

WATCH = """
import asyncio, json, sys, time
import pyswarm.proto
from pyswarm.common.pki.csr import make_csr
from pyswarm.proto.errors import SwarmError
from pyswarm.common.rpc.client import open_channel
from pyswarm.common.rpc.expired import bootstrap_address
from pyswarm.common.rpc.tls import Certificates, channel_credentials, pinned_root_credentials
from pyswarm.proto.v1 import control_pb2, control_pb2_grpc, users_pb2, users_pb2_grpc

async def ended(stream):
    try:
        while True:
            await stream.read()
    except SwarmError as error:
        return [time.time(), error.message]

async def main(invitation, root_file, *addresses):
    root, (key, csr) = open(root_file, "rb").read(), make_csr()
    request = users_pb2.CertifyUserRequest(key=users_pb2.KeyRequest(csr_pem=csr), invitation=invitation)
    async with open_channel(bootstrap_address(addresses[0]), pinned_root_credentials(root)) as channel:
        response = await users_pb2_grpc.UserBootstrapStub(channel).CertifyUser(request)
    certificates = Certificates(root, response.certificate_pem.encode(), key.encode())
    channels = [open_channel(address, channel_credentials(lambda: certificates)) for address in addresses]
    streams = [control_pb2_grpc.ControlStub(channel).Events(control_pb2.EventsRequest()) for channel in channels]
    for stream in streams:
        await stream.read()
    print("open", flush=True)
    print(json.dumps(await asyncio.gather(*map(ended, streams))), flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


@contextmanager
def idle_streams(cluster: Cluster, name: str, *, on: str, to: list[str]) -> Iterator[subprocess.Popen[str]]:
    """Create a user, and hold one of its event streams open to each of the managers `to`."""
    invitation = cluster.pyswarm("user", "create", "-q", "--role", "operator", name).strip()
    addresses = [f"{cluster.lab.host(manager).address}:2377" for manager in to]
    root_file = str(cluster.certificates(on) / "root-ca.crt")
    with cluster.lab.host(on).popen(sys.executable, "-c", WATCH, invitation, root_file, *addresses) as client:
        try:
            assert client.stdout is not None
            assert client.stdout.readline() == "open\n"
            yield client
        finally:
            client.kill()


def endings(client: subprocess.Popen[str]) -> list[tuple[float, str]]:
    output, _ = client.communicate(timeout=60)
    return [(at, message) for at, message in json.loads(output.splitlines()[-1])]


def last_write(cluster: Cluster, name: str) -> float:
    """Return when the leader proposed the last write to a user, by the audit log."""
    log = records(cluster.pyswarm("audit", "--format", "json"))
    writes = [record for record in log if record.get("object") == name and record["result"] == "ok"]
    return datetime.fromisoformat(writes[-1]["time"]).timestamp()


def test_streams_on_all_managers_end_within_a_second_of_the_write(cluster: Cluster):
    managers, seconds = cluster.managers(), []
    changes = {
        "was revoked": ("revoke",),
        "was removed": ("rm",),
        "role or scope": ("update", "--role", "viewer"),
    }
    for number, (cause, words) in enumerate(changes.items()):
        name = f"user{number}"
        with idle_streams(cluster, name, on="w1", to=managers) as client:
            cluster.pyswarm("user", *words, name)
            ended = endings(client)
        proposed_at = last_write(cluster, name)
        assert all(cause in message for _, message in ended), ended
        seconds += [at - proposed_at for at, _ in ended]
    print(f"streams ended {min(seconds):.2f} to {max(seconds):.2f} s after the write")
    assert max(seconds) <= REVOKED_SECONDS


def test_an_isolated_manager_stops_serving_users_within_ten_seconds(cluster: Cluster):
    for role in ("follower", "leader"):
        leader = cluster.leader()
        isolated = leader if role == "leader" else next(name for name in cluster.managers() if name != leader)
        # The client runs on that manager, so that it still reaches it.
        with idle_streams(cluster, f"on-{role}", on=isolated, to=[isolated]) as client:
            cluster.lab.host(isolated).partition()
            cut_at = time.time()
            ((ended_at, message),) = endings(client)
        print(f"an isolated {role} ended the stream after {ended_at - cut_at:.1f} s")
        assert "refuses all users" in message
        assert ended_at - cut_at <= ISOLATED_SECONDS
        cluster.recover()


def test_a_restored_cluster_has_the_users_and_their_keys(cluster: Cluster):
    with idle_streams(cluster, "kept", on="w1", to=["m1"]):
        before = cluster.pyswarm("user", "inspect", "kept")
    file, key_file = (str(cluster.lab.host("m1").state.parent / name) for name in ("users", "users.key"))
    cluster.pyswarm("backup", "--key-file", key_file, file, on="m1")
    cluster.pyswarm("leave", on="w2")
    try:
        cluster.pyswarm("restore", "--key-file", key_file, file, on="w2", timeout_seconds=90)
        assert cluster.pyswarm("user", "inspect", "kept", on="w2") == before
    finally:
        cluster.pyswarm("leave", "--force", on="w2")
        cluster.pyswarm("node", "rm", "--force", "w2", on="m1")
        token = cluster.pyswarm("join-token", "-q", "worker", on="m1").strip()
        cluster.pyswarm("join", "--token", token, f"{cluster.lab.host('m1').address}:2377", on="w2")
