"""Real databases are backed up under load, moved off a drained node, and restored after their node is lost."""

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.volumes.volume_lab import Databases

pytestmark = pytest.mark.journey("backups")


def test_databases_survive_a_drain_and_the_loss_of_their_node():
    with formed_lab(managers=1, workers=2) as lab:
        cluster, store = Cluster(lab), lab.directory / "backups"
        store.mkdir()
        databases = Databases(cluster, "m1", "--constraint", "node.role==worker")
        cluster.pyswarm("volume", "target", "create", "--key-file", f"{lab.directory}/key", "offsite", str(store))
        with databases.writing():
            first = databases.node()
            second = "w2" if first == "w1" else "w1"
            drain = ("node", "update", "--availability", "drain", "--wait", first)
            assert "pyswarm volume move" in cluster.refused(*drain, on="m1")
            cluster.pyswarm("volume", "move", "pg", "--to", second, timeout_seconds=120)
            databases.wait_for_rows("the move")
            assert databases.node() == second
            assert first in cluster.pyswarm("volume", "history", "pg")

            task, backed_up = cluster.running("db"), databases.acknowledged()
            assert "paused" in cluster.pyswarm("volume", "backup", "pg", timeout_seconds=120)
            databases.wait_for_rows("the backup")
            assert [each.id for each in cluster.running("db")] == [task[0].id]
        databases.check(databases.acknowledged())
        backup_id = cluster.pyswarm("volume", "history", "-q", "pg").split()[0]
        databases.restore_and_check(backup_id, rows=backed_up)

        cluster.pyswarm("node", "update", "--availability", "active", first)
        lab.kill(second)
        cluster.until(lambda: any(node["Status"] == "Down" for node in cluster.nodes()), f"{second} to be down")
        cluster.pyswarm("volume", "restore", "--all-lost", "--yes", timeout_seconds=120)
        assert databases.node() == first
        databases.check(backed_up)
