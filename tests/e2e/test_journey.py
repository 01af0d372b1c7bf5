"""The end-to-end test of `make test`: init, join, deploy, update and a lost node, on a lab of two hosts."""

from lib.labs.cluster import SERVICE, Cluster, by_host
from lib.labs.startup import formed_lab

from pyswarm.deploy.lab import demo


def test_a_new_cluster_serves_a_stack_through_an_update_and_the_loss_of_a_node():
    # This runs `pyswarm init` on m1 and `pyswarm join` on w1.
    with formed_lab(managers=1, workers=1) as lab:
        cluster = Cluster(lab)
        assert {node["Hostname"]: node["ManagerStatus"] for node in cluster.nodes()} == {"m1": "Leader", "w1": ""}

        cluster.deploy_web(2)
        assert by_host(cluster.running()) == {"m1": 1, "w1": 1}
        wait_for_page(cluster, version="1")

        image = cluster.web_image("2")
        cluster.pyswarm("service", "update", "--image", image, "--update-monitor", "1s", SERVICE)
        assert sorted((replica.host, replica.image) for replica in cluster.running()) == [("m1", image), ("w1", image)]
        wait_for_page(cluster, version="2")

        lab.kill("w1")
        cluster.until(lambda: by_host(cluster.running()) == {"m1": 2}, "both replicas to run on m1")
        assert {node["Hostname"]: node["Status"] for node in cluster.nodes()} == {"m1": "Ready", "w1": "Down"}
        wait_for_page(cluster, version="2")


def wait_for_page(cluster: Cluster, *, version: str) -> None:
    def is_served() -> bool:
        return {demo.fetch(cluster.lab, host.address, path="/version") for host in cluster.up()} == {version}

    cluster.until(is_served, f"every host's published port to serve version {version}")
