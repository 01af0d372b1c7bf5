"""On one host: which volumes a scoped operator may mount, and how refusals are audited. Prints its output."""

import json
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.exhaustive

STACK = """\
services:
  db:
    image: {image}
    volumes: ["{volume}:/data"]
    stop_grace_period: 1s
    healthcheck: {{disable: true}}
    deploy: {{update_config: {{monitor: 1s}}}}
volumes: {{{volume}: {{x-single-node: true}}}}
"""


@pytest.fixture
def own_cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=0) as lab:
        yield Cluster(lab)


@pytest.mark.timeout(280)
def test_an_operator_keeps_own_volumes_and_gets_no_others(own_cluster: Cluster):
    cluster, host = own_cluster, own_cluster.lab.host("m1")
    image, file = cluster.web_image("1"), host.state / "shop.yaml"
    credentials = cluster.pyswarm("user", "create", "alice", "--role=operator", "--stack=shop", "--credentials").strip()

    def alice(*arguments: str, fails: bool = False) -> str:
        done = host.run("env", f"PYSWARM_CREDENTIALS={credentials}", "pyswarm", *arguments, check=False)
        print(f"alice$ pyswarm {' '.join(arguments)}\n{done.stdout}{done.stderr}")
        assert bool(done.returncode) == fails
        return done.stdout + done.stderr

    def deploy(volume: str, *, stack: str = "shop", fails: bool = False) -> str:
        file.write_text(STACK.format(image=image, volume=volume))
        return alice("stack", "deploy", "-q", "-c", str(file), stack, fails=fails)

    def create(name: str, mount: str, *flags: str) -> None:
        flags += ("--stop-grace-period=1s", "--no-healthcheck", "--update-monitor=1s")
        cluster.pyswarm("service", "create", "-q", f"--name={name}", f"--mount=target=/data,{mount}", *flags, image)

    host.run("pyswarm", "secret", "create", "blog_key", "-", input="content")
    create("shop_job", "source=shop_scripts", "--secret=blog_key", "--label=com.docker.stack.namespace=shop")
    assert "the restricted service shop_job uses the volume shop_scripts" in deploy("scripts", fails=True)

    create("shop_admin", "source=shop_admin_data")
    assert "a service outside your stacks uses" in deploy("admin_data", fails=True)
    cluster.pyswarm("service", "rm", "shop_job", "shop_admin")
    cluster.until(lambda: not cluster.pyswarm("ps", "-q").strip(), "the tasks' end")
    assert "does not belong to your stacks" in deploy("admin_data", fails=True)
    assert "shop_admin_data" not in alice("volume", "ls", "--nodes")

    deploy("db_data")
    alice("service", "exec", "shop_db", "sh", "-c", "echo kept > /data/marker")
    create("backup", "source=shop_db_data,readonly")
    alice("stack", "rm", "shop")
    deploy("db_data")
    assert "kept" in alice("service", "exec", "shop_db", "cat", "/data/marker")

    deploy("data", stack="blog", fails=True)
    alice("volume", "forget", "shop_db_data", fails=True)
    cluster.pyswarm("user", "update", "alice", "--role=viewer")
    alice("service", "exec", "shop_db", "true", fails=True)
    cluster.pyswarm("user", "rm", "alice")
    alice("service", "ls", fails=True)
    print(cluster.pyswarm("audit", "--user=alice"))
    records = map(json.loads, cluster.pyswarm("audit", "--user=alice", "--format=json").splitlines())
    refused = [(each["action"], each.get("object")) for each in records if each["result"] == "refused"]
    assert refused[:6] == [
        *[("stack.deploy", "shop")] * 3,
        ("stack.deploy", "blog"),
        ("volume.forget", "shop_db_data"),
        ("task.exec", "shop_db"),
    ]
    assert refused[-1] == ("user.enroll", "alice")
