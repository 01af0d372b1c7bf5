"""`pyswarm audit` on a lab, through a crash, a lost manager, a forced new cluster and a restore. Prints its output."""

import json
import time
from collections.abc import Iterator
from typing import Any

import pytest
from lib.labs.cluster import Cluster, daemon_pid
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.exhaustive

STACK = """
services:
  web:
    image: {image}
    environment: [PASSWORD=planted{version}]
    volumes: [{volume}]
"""


@pytest.fixture
def own_cluster() -> Iterator[Cluster]:
    with formed_lab(managers=3, workers=1) as lab:
        yield Cluster(lab)


def audit(cluster: Cluster, on: str, *flags: str) -> tuple[list[dict[str, Any]], str]:
    host = cluster.lab.host(on)
    table = host.run("pyswarm", "audit", *flags)
    print(f"{on}$ pyswarm audit {' '.join(flags)}\n{table.stdout}{table.stderr}")
    done = host.run("pyswarm", "audit", "--format", "json", *flags)
    assert "planted" not in done.stdout
    return [json.loads(line) for line in done.stdout.splitlines()], done.stderr


def actions(records: list[dict[str, Any]]) -> list[str]:
    return [f"{record['action']} {record['result']}" for record in records]


@pytest.mark.timeout(240)
def test_the_audit_log_through_a_clusters_life(own_cluster: Cluster):
    cluster = own_cluster
    m1, m2, w1 = map(cluster.lab.host, ("m1", "m2", "w1"))
    credentials = cluster.pyswarm("user", "create", "alice", "--role", "operator", "--credentials", on="m2").strip()

    def as_alice(*arguments: str) -> int:
        return w1.run("env", f"PYSWARM_CREDENTIALS={credentials}", "pyswarm", *arguments, check=False).returncode

    file = w1.state / "shop.yaml"
    for version, volume in ((1, ""), (2, ""), (2, "/srv/db:/db")):
        file.write_text(STACK.format(image=cluster.web_image(str(version)), version=version, volume=volume))
        assert bool(as_alice("stack", "deploy", "--detach", "-c", str(file), "shop")) == bool(volume)
    assert as_alice("service", "scale", "--detach", "shop_web=2") == 0
    assert as_alice("audit") != 0
    records, warnings = audit(cluster, "m3", "--since", "1h", "--user", "alice")
    print(json.dumps(records[1]))
    assert actions(records) == ["stack.deploy ok"] * 2 + [
        "stack.deploy refused",
        "service.update ok",
        "audit.list refused",
    ]
    assert warnings == ""

    # Reads leave no record, and a forwarded refusal names the first caller.
    before, _ = audit(cluster, "m1")
    token = cluster.pyswarm("join-token", "-q", "worker", on="m1").strip()
    cluster.pyswarm("info", on="m1")
    cluster.pyswarm("--host", m2.address, "service", "ls", on="m1")
    cluster.pyswarm("leave", on="w1")
    follower = next(cluster.lab.host(name) for name in cluster.managers() if name != cluster.leader())
    cluster.refused("join", "--token", token[:-5] + "wrong", follower.address, on="w1")
    new = [record for record in audit(cluster, "m1")[0] if record not in before]
    assert actions(new) == ["join-token.read ok", "host-certificate.issue ok", "node.join refused"]
    assert new[-1]["from"] == w1.address

    since = f"{time.time():.3f}"
    with m2.popen("pyswarm", "audit", "--follow", "--since", since, "--format", "json") as following:
        try:
            assert following.stdout is not None
            for name in ("before", "after"):
                cluster.until(lambda name=name: bool(cluster.pyswarm("network", "create", name, on="m1")), "a write")
                assert json.loads(following.stdout.readline())["object"] == name
                if name == "before":
                    m2.run("kill", "-9", str(daemon_pid(m2, "pyswarm-manager")))
        finally:
            following.kill()

    complete, _ = audit(cluster, "m1")
    cluster.pyswarm("backup", "--key-file", str(m1.state / "key"), str(m1.state / "backup"), on="m1")
    cluster.lab.kill("m2")
    cluster.lab.kill("m3")
    assert audit(cluster, "m1", "--since", "5s")[1].count("cannot read the audit log of manager") == 2
    cluster.pyswarm("init", "--force-new-cluster", on="m1")
    records, warnings = audit(cluster, "m1")
    assert ([record for record in complete if "index" in record and record not in records], warnings) == ([], "")

    cluster.pyswarm("leave", "--force", on="m1")
    cluster.pyswarm("restore", "--key-file", str(m1.state / "key"), str(m1.state / "backup"), on="m1")
    cluster.pyswarm("network", "create", "restored", on="m1")
    records, warnings = audit(cluster, "m1")
    assert records[-1]["object"] == "restored"
    assert "no reachable manager has records 1 to " in warnings
    assert "shop_web" in (m1.state / "var/log/pyswarm/audit/previous/audit.log").read_text()
