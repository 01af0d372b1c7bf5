"""A worker that uses Debian's dockerd, from join to leave. The full scenario is `windows/test_linux_engine_node.py`."""

import pytest
from lib.labs.cluster import Cluster
from lib.windows.engine_node_scenario import WORKER, LinuxNode, Scenario, cluster_with_dockerd

pytestmark = pytest.mark.journey("Docker Engine workers")


def test_a_worker_runs_tasks_on_dockerd_and_leaves_its_other_containers_alone():
    with cluster_with_dockerd() as cluster:
        scenario = Scenario(cluster, LinuxNode(cluster.lab.host(WORKER)))
        scenario.start_foreign_container()
        scenario.join()
        assert [daemon["Name"] for daemon in cluster.info(WORKER)["Daemons"]] == ["pyswarm-agent"]
        scenario.run_replicated_service()
        check_every_daemon_is_measured(cluster)
        scenario.leave()
        scenario.check_foreign_container()


def check_every_daemon_is_measured(cluster: Cluster) -> None:
    expected = {"m1 pyswarmd", "m1 pyswarm-manager", "m1 pyswarm-worker", "m1 pyswarm-runtime"}
    expected |= {f"{WORKER} pyswarmd", f"{WORKER} pyswarm-agent"}

    def measured() -> set[str]:
        rows = cluster.pyswarm("node", "stats", "--daemons", "--format", "{{.Hostname}} {{.Name}}", on="m1")
        return set(rows.splitlines())

    cluster.until(lambda: expected <= measured(), "every daemon has figures")
