"""One round of the gray nemesis: break a host, observe the cluster, undo the fault, and observe it recover."""

import time
from collections.abc import Callable
from dataclasses import replace
from random import Random

from lib.gray.cluster import SERVICE, GrayCluster
from lib.gray.faults import Fault, IsRepaired
from lib.gray.promise import DEADLINE_SECONDS, Observation

from pyswarm.deploy.lab.machine import LabHost

WATCH_SECONDS = 2 * DEADLINE_SECONDS
"""Longer than the promise, so that a late repair is reported with its time."""

POLL_SECONDS = 0.3

RECOVERY_SECONDS = 120.0
"""Conditions clear later than they are raised, so that they do not flap."""


def choose_target(cluster: GrayCluster, fault: Fault, random: Random) -> LabHost:
    if fault.targets == "leader":
        return cluster.lab.host(cluster.leader())
    roles = {"any": (True, False), "manager": (True,), "worker": (False,)}[fault.targets]
    return random.choice([host for host in cluster.lab.hosts.values() if host.plan.is_manager in roles])


class Round:
    def __init__(self, cluster: GrayCluster, fault: Fault, host: LabHost) -> None:
        self._cluster, self._fault, self._host = cluster, fault, host
        self._nodes = len(cluster.lab.hosts)
        self._observation = Observation()
        self._started_at = 0.0

    def run(self) -> Observation:
        cluster = self._cluster
        may_lose_tasks = {self._host.name} if self._fault.stops_heartbeats else set()
        healthy = {task.id for task in cluster.running(SERVICE) if task.host not in may_lose_tasks}
        times_down = cluster.times_declared_down()
        cluster.observer = next(name for name in cluster.managers() if name != self._host.name)
        self._started_at = time.monotonic()
        with self._fault.inject(cluster, self._host) as is_repaired:
            self._watch(is_repaired)
        self._observe(has_recovered=self._recover())
        self._observe(
            replaced_tasks=len(healthy - {task.id for task in cluster.running(SERVICE)}),
            nodes_down=tuple(sorted(set(cluster.times_declared_down() - times_down) - may_lose_tasks)),
        )
        return self._observation

    def _watch(self, is_repaired: IsRepaired) -> None:
        self._create("early")
        self._wait(lambda: self._is_reported() or self._is_repaired(is_repaired), WATCH_SECONDS)
        if self._observation.reported_seconds is not None and self._fault.blocks_tasks:
            self._count_tasks_while_reported()
        if self._wait(lambda: self._runs("early"), WATCH_SECONDS):
            self._observe(started_seconds=self._elapsed_seconds())

    def _is_reported(self) -> bool:
        condition = self._condition()
        if condition is not None:
            self._observe(reported_seconds=self._elapsed_seconds(), has_remedy=bool(condition["Remedy"]))
        return condition is not None

    def _is_repaired(self, is_repaired: IsRepaired) -> bool:
        if repaired := is_repaired():
            self._observe(repaired_seconds=self._elapsed_seconds())
        return repaired

    def _count_tasks_while_reported(self) -> None:
        self._create("late")
        self._wait(lambda: self._runs("late"), WATCH_SECONDS)
        placed = sum(task.host == self._host.name for task in self._cluster.replicas("late"))
        # If the node was repaired meanwhile, it may have been given them afterwards.
        if self._condition() is not None:
            self._observe(tasks_while_reported=placed)
        self._cluster.pyswarm("service", "rm", "late")

    def _recover(self) -> bool:
        cluster, host = self._cluster, self._host
        cluster.pyswarm("service", "rm", "early")
        cluster.create_service("pinned", "--constraint", f"node.hostname=={host.name}", "--restart-delay", "1s")

        def is_healthy() -> bool:
            return not any(cluster.conditions().values()) and bool(cluster.running("pinned"))

        recovered = self._wait(is_healthy, RECOVERY_SECONDS)
        recovered = recovered and self._wait(lambda: cluster.carries_traffic(host), RECOVERY_SECONDS)
        cluster.pyswarm("service", "rm", "pinned")
        return recovered

    def _create(self, service: str) -> None:
        """Create as many replicas as there are nodes: spreading gives one to each node that may have any."""
        self._cluster.create_service(service, "--replicas", str(self._nodes))

    def _runs(self, service: str) -> bool:
        return len(self._cluster.running(service)) == self._nodes

    def _condition(self) -> dict[str, str] | None:
        reported = self._cluster.conditions()[self._host.name]
        return next((condition for condition in reported if condition["Type"] == self._fault.condition), None)

    def _wait(self, holds: Callable[[], bool], seconds: float) -> bool:
        def poll() -> bool:
            time.sleep(POLL_SECONDS)
            return holds()

        try:
            self._cluster.until(poll, "the nemesis", timeout_seconds=seconds)
        except TimeoutError:
            return False
        return True

    def _observe(self, **changes) -> None:
        self._observation = replace(self._observation, **changes)

    def _elapsed_seconds(self) -> float:
        return round(time.monotonic() - self._started_at, 1)
