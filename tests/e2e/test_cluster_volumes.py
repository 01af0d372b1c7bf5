"""Real databases are converted to cluster volumes, follow a drain, fail over, and return to a snapshot."""

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.volumes.volume_lab import Databases, cluster_status, mount_flags, wait_for_standby

pytestmark = pytest.mark.journey("volumes")


@pytest.mark.timeout(420)
def test_databases_survive_a_conversion_a_drain_and_a_failover():
    with formed_lab(managers=1, workers=2) as lab:
        cluster = Cluster(lab)
        databases = Databases(cluster, "m1", "--constraint", "node.role==worker")
        with databases.writing():
            first = databases.node()
            second = "w2" if first == "w1" else "w1"
            mounts = mount_flags("--mount-add", "cluster", "standby=10s")
            cluster.pyswarm("service", "update", *mounts, "db", timeout_seconds=120)
            databases.wait_for_rows("the conversion")
            assert (databases.node(), cluster_status(cluster, "pg").state) == (first, "in use")
            assert any(databases.directory(first, "pg").iterdir())
            in_snapshot = databases.acknowledged()
            cluster.pyswarm("volume", "snapshot", "pg", "converted")

            cluster.pyswarm("node", "update", "--availability", "drain", "--wait", first, timeout_seconds=120)
            databases.wait_for_rows("the drain")
            assert databases.node() == second

            cluster.pyswarm("node", "update", "--availability", "active", first)
            replicated = databases.acknowledged()
            wait_for_standby(cluster, "pg")
            lab.kill(second)
        cluster.until(lambda: cluster_status(cluster, "pg").state == "unavailable", f"{second} to be down")
        assert "--yes" in cluster.refused("volume", "failover", "pg", on="m1")
        cluster.pyswarm("volume", "failover", "--yes", "pg", timeout_seconds=120)
        assert databases.node() == first
        databases.check(replicated)

        databases.restore_and_check("converted", rows=in_snapshot)
        assert max(replicated[1]) not in databases.sqlite.stored()
