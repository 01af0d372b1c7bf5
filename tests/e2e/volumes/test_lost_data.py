"""After a volume or its node is lost, the first command that is advised keeps all the data that is left."""

import re
import shutil
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster, records
from lib.labs.startup import formed_lab
from lib.volumes.volume_lab import cluster_status

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

STACK = """
services:
  db:
    image: {image}
    entrypoint: [sh, -c, "touch /data/rows; exec sleep 1000000"]
    stop_grace_period: 0.1s
    volumes: ["data:/data"]
    deploy:
      placement: {{constraints: [node.role==worker]}}
      restart_policy: {{delay: 1s}}
      update_config: {{monitor: 1s}}
volumes:
  data: {volume}
"""
SERVICE, VOLUME = "shop_db", "shop_data"


class Shop:
    """A stack whose service keeps rows in a file."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        store = cluster.lab.directory / "backups"
        store.mkdir()
        self.run("volume", "target", "create", "--key-file", f"{cluster.lab.directory}/key", "offsite", str(store))

    def run(self, *arguments: str, on: str = "m1", check: bool = True) -> str:
        """Return both output streams."""
        done = self.cluster.lab.host(on).run("pyswarm", *arguments, check=check, timeout_seconds=120)
        print(f"{on}$ pyswarm {' '.join(arguments)}\n{done.stderr}{done.stdout}")
        return done.stderr + done.stdout

    def deploy(self, volume: str = "{}") -> None:
        file = self.cluster.lab.directory / "shop.yaml"
        file.write_text(STACK.format(image=self.cluster.web_image("1"), volume=volume))
        self.run("stack", "deploy", "-d", "-c", str(file), "shop")

    def node(self) -> str:
        self.cluster.until(lambda: len(self.cluster.running(SERVICE)) == 1, "the task to run", 90)
        return self.cluster.running(SERVICE)[0].host

    def add(self, row: str) -> None:
        self.cluster.pyswarm("service", "exec", SERVICE, "sh", "-c", f"echo {row} >> /data/rows; sync /data/rows")

    def rows(self) -> list[str]:
        self.node()
        return self.cluster.pyswarm("service", "exec", SERVICE, "sh", "-c", "touch /data/rows; cat /data/rows").split()

    def wait_until_shown(self, text: str) -> None:
        self.cluster.until(lambda: text in self.cluster.pyswarm("service", "ps", "--no-trunc", SERVICE), text, 60)

    def remove_volume(self, node: str) -> str:
        host = self.cluster.lab.host(node)
        self.cluster.until(lambda: not host.run("pyswarm", "ps", "-aq").stdout.strip(), "the containers to be removed")
        return self.run("volume", "rm", VOLUME, on=node)

    def follow(self, *advice: str) -> None:
        """Run the first command of the advice, which must be the same in each text."""
        (command,) = {re.findall(r"`pyswarm ((?:volume|node) [^`]+)`", text)[0] for text in advice}
        group, verb, *arguments = command.split()
        self.run(group, verb, *["--yes"] * (group == "volume"), *arguments)


@pytest.fixture
def shop() -> Iterator[Shop]:
    with formed_lab(managers=1, workers=2) as lab:
        yield Shop(Cluster(lab))


def test_a_vanished_local_volume_is_lost_until_it_is_restored_or_given_up(shop: Shop):
    cluster = shop.cluster
    shop.deploy()
    node = shop.node()
    shop.add("first")
    shop.run("volume", "backup", VOLUME)

    shop.run("service", "scale", f"{SERVICE}=0")
    assert f"had data of service {SERVICE}" in shop.remove_volume(node)
    (row,) = records(cluster.pyswarm("volume", "ls", "--nodes", "--format", "json"))
    assert (row["Status"], row["Services"]) == ("lost", SERVICE)
    shop.run("service", "scale", "-d", f"{SERVICE}=1")
    shop.wait_until_shown(f"waits for lost volume {VOLUME}")
    look = ("run", "--rm", "-v", f"{VOLUME}:/data", "--entrypoint", "ls", cluster.web_image("1"), "/data")
    assert "is no longer on this node" in cluster.refused(*look, on=node)
    cluster.refused("volume", "backup", VOLUME, on="m1")
    shop.follow(shop.run("why", SERVICE), shop.run("doctor", check=False))
    assert shop.rows() == ["first"]

    # The disk is lost across a reboot, and the stack is then deployed again.
    cluster.lab.kill(node)
    shutil.rmtree(cluster.lab.host(node).state / "var/lib/pyswarm/runtime/volumes")
    cluster.recover()
    shop.wait_until_shown(f"waits for lost volume {VOLUME}")
    shop.run("stack", "rm", "shop")
    shop.deploy()
    shop.wait_until_shown(f"waits for lost volume {VOLUME}")
    shop.run("volume", "create", VOLUME, on=node)
    assert shop.rows() == []

    shop.add("second")
    shop.run("stack", "rm", "shop")
    assert "had data" not in shop.remove_volume(node)
    shop.deploy()
    assert shop.rows() == []

    shop.run("volume", "forget", VOLUME)
    cluster.lab.kill(node)
    shop.wait_until_shown("which has its volumes and is down")
    assert f"volume {VOLUME} of {node} has no backup target" in shop.run("volume", "restore", "--all-lost", "--yes")


def test_the_copy_of_a_move_is_advised_first_and_a_machine_that_joins_again_is_recognized(shop: Shop):
    cluster = shop.cluster
    shop.deploy("{driver: cluster}")  # a standby could catch up before the destination is killed
    source = shop.node()
    destination = "w2" if source == "w1" else "w1"
    shop.add("first")
    shop.run("volume", "backup", VOLUME)
    shop.add("second")
    shop.run("node", "update", "--availability", "drain", "--wait", source)
    cluster.lab.kill(destination)
    cluster.until(lambda: cluster_status(cluster, VOLUME).state == "unavailable", "the destination to be down")
    shop.follow(
        shop.run("volume", "failover", "--yes", VOLUME, check=False),
        shop.run("volume", "restore", "--yes", VOLUME, check=False),
        shop.run("volume", "move", VOLUME, check=False),
        shop.run("volume", "ls", "--cluster"),
        shop.run("node", "rm", destination, check=False),
        shop.run("why", SERVICE),
    )
    shop.run("node", "update", "--availability", "active", source)
    assert (shop.rows(), shop.node()) == (["first", "second"], source)

    shop.add("third")
    host, token = cluster.lab.host(source), cluster.pyswarm("join-token", "-q", "worker").strip()
    shop.run("leave", "--force", on=source)
    manager = f"{cluster.lab.host('m1').address}:2377"
    host.run("pyswarm", "join", "--token", token, "--advertise-addr", host.address, manager, timeout_seconds=120)
    cluster.until(lambda: "has only joined again" in cluster.pyswarm("why", SERVICE), "the machine to be noticed")
    shop.follow(shop.run("why", SERVICE), shop.run("volume", "ls", "--cluster"))
    assert shop.rows() == ["first", "second", "third"]


def test_a_worker_that_missed_a_forced_rotation_keeps_its_volume_by_following_the_messages(shop: Shop):
    cluster = shop.cluster
    shop.deploy("{driver: cluster}")
    node = shop.node()
    shop.add("first")
    shop.run("volume", "backup", VOLUME)
    shop.add("second")
    cluster.lab.kill(node)
    cluster.until(lambda: cluster_status(cluster, VOLUME).state == "unavailable", "the node to be down")
    advice = shop.run("ca", "--rotate", "--force")
    assert "(`pyswarm node rm`), run `pyswarm leave --force` there, and join it again" in advice
    assert shop.run("node", "rm", node, check=False).splitlines()[1].startswith(f"Bring node {node} back")

    host = cluster.lab.boot(node)
    remedy = "Run `pyswarm leave --force` on the node, and have it join again."
    cluster.until(lambda: remedy in host.run("pyswarm", "info", check=False).stdout, "the node to find the cause")
    shop.run("leave", "--force", on=node)
    (join,) = re.findall(r"pyswarm (join .+)", shop.run("join-token", "worker"))
    shop.run(*join.split(), on=node)
    cluster.until(lambda: "has only joined again" in cluster.pyswarm("why", SERVICE), "the machine to be noticed")
    shop.follow(shop.run("why", SERVICE), shop.run("volume", "ls", "--cluster"), shop.run("doctor"))
    assert (shop.rows(), shop.node()) == (["first", "second"], node)
    shop.run("volume", "backup", VOLUME)
    status = cluster_status(cluster, VOLUME)
    assert (status.state, list(status.problems)) == ("in use", [])


def test_a_volume_that_was_removed_on_its_node_no_longer_ties_a_new_service_to_that_node(shop: Shop):
    shop.deploy()
    node = shop.node()
    shop.run("stack", "rm", "shop")
    shop.run("node", "update", "--availability", "drain", node)

    def is_on_record() -> bool:
        plan = shop.run("stack", "plan", "-c", str(shop.cluster.lab.directory / "shop.yaml"), "shop", check=False)
        return f"is on node {node}" in plan

    assert is_on_record()
    shop.remove_volume(node)
    shop.cluster.until(lambda: not is_on_record(), "the managers to forget the volume", 150)
    shop.deploy()
    assert shop.node() != node
