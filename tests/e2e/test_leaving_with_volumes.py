"""A node with a cluster volume leaves only after the volume has."""

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = pytest.mark.thorough


@pytest.mark.timeout(240)
def test_a_node_hands_its_cluster_volume_over_before_it_leaves():
    with formed_lab(managers=1, workers=1) as lab:
        cluster = Cluster(lab)
        cluster.pyswarm("node", "update", "--availability", "pause", "m1")
        options = ("--stop-grace-period", "1s", "--mount", "source=data,target=/data,volume-driver=cluster")
        cluster.pyswarm("service", "create", "--name", "db", *options, cluster.web_image("1"))
        cluster.pyswarm("service", "exec", "db", "sh", "-c", "echo kept > /data/file")
        cluster.pyswarm("node", "update", "--availability", "active", "m1")

        assert "it has cluster volumes: data" in cluster.refused("leave", on="w1")
        cluster.pyswarm("leave", "--drain", "--drain-timeout", "0", on="w1")

        cluster.until(lambda: [task.host for task in cluster.running("db")] == ["m1"], "the task to follow")
        assert cluster.pyswarm("service", "exec", "db", "cat", "/data/file") == "kept\n"
