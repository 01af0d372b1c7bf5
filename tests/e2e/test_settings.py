"""What an administrator writes into `config.toml` of a node that runs containers."""

import pytest
from lib.labs.cluster import Cluster, daemon_pid

pytestmark = pytest.mark.thorough


def test_a_mistake_in_the_file_is_reported_and_stops_no_container(web: Cluster):
    host = web.lab.host("w1")
    file, before = host.state / "etc/pyswarm/config.toml", web.containers(host)
    right = file.read_text()

    def restart() -> None:
        worker = daemon_pid(host, "pyswarm-worker")
        host.run("pkill", "--full", "pyswarm.worker.node")
        web.until(
            lambda: (
                daemon_pid(host, "pyswarm-worker") != worker and all(d["Running"] for d in web.info("w1")["Daemons"])
            ),
            "the daemons to be there again",
        )
        web.until(lambda: {n["Status"] for n in web.nodes()} == {"Ready"}, "the node to be ready")

    file.write_text(f"{right}live-restore = true\n")
    try:
        restart()
        assert "unknown setting live-restore" in web.info("w1")["Warnings"][0]
        assert web.info("w1")["Settings"]["insecure-registries"] == ["registry:5000"]
    finally:
        file.write_text(right)
    assert web.containers(host) == before
