"""The databases of volume_lab.py on volumes with `standby: sync`. Their clients run on the manager m1."""

from lib.volumes.sync_lab import SyncCluster
from lib.volumes.volume_lab import Databases, cluster_status

from pyswarm.proto.v1.volumes_pb2 import ClusterVolumeStatus

VOLUMES = ("pg", "lite")


class SyncDatabases(Databases):
    cluster: SyncCluster

    def __init__(self, cluster: SyncCluster) -> None:
        super().__init__(cluster, "m1", driver="cluster", volume_options=("standby=sync", "limit-bytes=512M"))
        with self.writing():
            self.wait_for_state("in sync")
        cluster.pyswarm("volume", "snapshot", "pg")  # which syncs: the image runs `initdb --no-sync`

    def status(self) -> ClusterVolumeStatus:
        return cluster_status(self.cluster, "pg")

    def roles(self) -> tuple[str, str]:
        """Return the primary and the standby, once they are in sync."""
        self.wait_for_state("in sync")
        return self.node(), self.status().standby_node_name

    def wait_for_state(self, state: str, timeout_seconds: float = 180) -> None:
        def is_reached() -> bool:
            statuses = [cluster_status(self.cluster, name) for name in VOLUMES]
            return all((status.sync_state, status.state) == (state, "in use") for status in statuses)

        self.cluster.until(is_reached, f"the volumes to be {state or 'in the pool'}", timeout_seconds)

    def wait_for_problem(self, text: str) -> None:
        self.cluster.until(lambda: text in str(self.status().problems), f"the problem {text!r}", 90)

    def wait_for_task_on(self, host: str) -> None:
        def runs_there() -> bool:
            return [task.host for task in self.cluster.running("db")] == [host]

        try:
            self.cluster.until(runs_there, f"the task to run on {host}", 90)
        except TimeoutError as error:
            error.add_note(self.cluster.pyswarm("why", "db") + self.cluster.pyswarm("volume", "inspect", *VOLUMES))
            raise

    def check_every_row(self) -> None:
        self.check(self.acknowledged())

    def discard_diverged_copies(self) -> None:
        for name in VOLUMES:
            (problem,) = (each for each in cluster_status(self.cluster, name).problems if each.kind == "diverged")
            self.cluster.pyswarm("volume", "discard", "--yes", name, problem.message.split()[1])
