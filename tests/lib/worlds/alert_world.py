"""A healthy cluster on a virtual clock, as both the leader's detection and the exporter see it. Tests add faults."""

from collections import Counter
from contextlib import ExitStack
from functools import cache
from types import SimpleNamespace
from typing import Any

from lib.routes.route_api import PROXY, proxy_node
from lib.specs.builders import FakeClock, a_cluster, a_node, a_service, a_task
from msgspec.structs import replace

from pyswarm.cli.client.networking.routes import RoutesClient
from pyswarm.cli.client.storage.volumes import volume_reports
from pyswarm.cli.metrics.readings import Readings
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.common.alerts.catalogue import is_due
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.pki.pem_files import certificate_to_pem
from pyswarm.common.rules.storage.layer_usage import fullest
from pyswarm.manager.api.access.rights import UNRESTRICTED
from pyswarm.manager.core.ca.root import new_key, self_signed_root
from pyswarm.manager.core.leader.failures import FailureLog
from pyswarm.manager.core.tasks.attempts import earlier_attempts
from pyswarm.manager.core.tasks.managed_objects import proxy_service
from pyswarm.manager.features.alerts.detection import detect_problems
from pyswarm.manager.features.alerts.sources import AlertSources
from pyswarm.manager.features.metrics.figures import fill_cluster_metrics
from pyswarm.manager.features.metrics.outcomes import Outcomes
from pyswarm.manager.features.metrics.servicer import ca_metrics
from pyswarm.manager.features.routes.proxy_plan import plan_proxy
from pyswarm.manager.features.routes.servicer import RoutesServicer
from pyswarm.manager.features.usage.samples import daemon_memory_threshold
from pyswarm.manager.features.usage.summary import NodeSummary, ServiceSummary
from pyswarm.manager.features.volumes.api.volumes import list_volumes
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.kinds import Kind
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.alerts import Alert
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import ContainerStatus, ManagerStatus, RootCA, Task
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import NodeState, Role, TaskState
from pyswarm.proto.model.volumes import BackupTarget
from pyswarm.proto.v1 import ca_pb2, metrics_pb2, raft_pb2, usage_pb2, volumes_pb2
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet
from pyswarm.proto.v1.types_pb2 import LayerUsage

START = 1_800_000_000.0
DAY = 86_400


@cache
def root_ca(now: float = START) -> RootCA:
    return RootCA(certificate_to_pem(self_signed_root(new_key(), now=now, serial=1)))


class AlertWorld:
    """The managers m1 and m2, the worker w1, and the service web with one task on w1."""

    def __init__(self) -> None:
        self.clock = FakeClock(START)
        self.objects: dict[str, Any] = {}
        self.disk_percent: dict[str, int] = {"m1": 50, "m2": 50, "w1": 50}
        self.certificate_expiry = dict.fromkeys(self.disk_percent, START + 80 * DAY)
        self.silent_managers: set[str] = set()
        self.manager_error: SwarmError | None = None
        self.journal_writes = [0, 0]
        """The fast and the slow ones of m1."""
        self.leader_change_times: list[float] = []
        self.ca_problem = ""
        self.restarting_containers: dict[str, tuple[usage_pb2.RestartingContainer, ...]] = {}
        self.daemons: dict[str, list[dict[str, Any]]] = {}
        self.kept_files: dict[str, tuple[KeptFileSet, ...]] = {}
        self.layers: dict[str, LayerUsage] = {}
        """Of the tasks of web."""
        self.unsampled: set[str] = set()
        self.follower_failures: dict[str, int] = {}
        self._supervised = ExitStack()
        self.proxy_responses: dict[str, bytes] = {}
        self.asked_proxies: list[str] = []
        self.incidents: tuple[Alert, ...] = ()
        self._snapshot: Snapshot | None = None
        self.put(
            replace(a_cluster(), root_ca=root_ca(), format=FORMAT),
            a_node("w1"),
            a_service("web"),
            a_task("t0", node="w1"),
        )
        self.put(*(replace(a_node(id, role=Role.MANAGER), manager_status=ManagerStatus(id)) for id in ("m1", "m2")))
        self.elect_leader()

    def elect_leader(self) -> None:
        """Forget everything that only the leader's memory holds."""
        self.outcomes, self.pools, self.survived_oom_kills = Outcomes(), PoolReports(), Counter[str]()
        self.pools.reset(now=self.now)
        dispatcher = SimpleNamespace(
            nodes=SimpleNamespace(clocks=SimpleNamespace(certificate_expiry=self.certificate_expiry.get)),
        )
        collector = SimpleNamespace(summary=self._usage, oom_kills=SimpleNamespace(totals=self.survived_oom_kills))
        self.failure_log = FailureLog(self.clock)
        self.sources = AlertSources(
            node_id="m1",
            store=self,
            clock=self.clock,
            pools=self.pools,
            usage=SimpleNamespace(collector=collector),
            counters=self,
            read_barrier=self.read_barrier,
            dispatcher=lambda: dispatcher,
            raft_status=self._raft_status,
            manager_metrics=self._manager_metrics,
            external_cas=self._external_cas,
            query_port=self._query_port,
        )

    @property
    def now(self) -> float:
        return self.clock.now()

    @property
    def view(self) -> Snapshot:
        self._snapshot = self._snapshot or Snapshot.of(*self.objects.values(), version=1)
        return self._snapshot

    def put(self, *objects: Object) -> None:
        self.objects |= {each.id: each for each in objects}
        self._snapshot = None

    def remove(self, id: str) -> None:
        del self.objects[id]
        self._snapshot = None

    def change(self, id: str, **fields: Any) -> None:
        self.put(replace(self.objects[id], **fields))

    def set_node_state(self, id: str, state: NodeState) -> None:
        message = "heartbeat failure" if state is NodeState.DOWN else ""
        self.change(id, status=replace(self.objects[id].status, state=state, message=message, changed_at=self.now))

    def crash(self, *, err: str = "", is_oom: bool = False, layer_full: bool = False, restarts: bool = True) -> None:
        """Fail the newest task of web, replace it, and delete the tasks beyond the history limit."""
        tasks = sorted(self.view.tasks_of_service("web"), key=lambda task: task.attempt)
        container = ContainerStatus(exit_code=137 if is_oom else 3, oom_killed=is_oom, layer_full=layer_full)
        status = replace(tasks[-1].status, state=TaskState.FAILED, timestamp=self.now, err=err)
        self.change(tasks[-1].id, status=replace(status, container_status=container), desired_state=TaskState.SHUTDOWN)
        self.outcomes.failures["web"] += 1
        self.outcomes.oom_kills["web"] += is_oom
        self.start_task(TaskState.RUNNING if restarts else TaskState.READY)
        for task in tasks[::-1][self.view.cluster.spec.task_history_retention_limit :]:
            self.remove(task.id)

    def fail(self, feature: str, kind: Kind | None = None, id: str = "") -> None:
        """Let a loop of the leader fail once."""
        with self._supervised.enter_context(self.failure_log.of_loop(feature)).isolate(kind, id):
            raise KeyError("s3cret")

    def start_task(self, state: TaskState = TaskState.RUNNING, *, node: str = "w1", slot: int = 1) -> None:
        attempt = max(task.attempt for task in self.view.tasks_of_service("web")) + 1
        task = a_task(f"t{attempt}", service=self.objects["web"], node=node, state=state, slot=slot)
        running_at = self.now if state is TaskState.RUNNING else 0.0
        predecessors = [other for other in self.view.tasks_of_service("web") if other.slot == slot]
        earlier = earlier_attempts(self.objects["web"], predecessors, task) if predecessors else None
        self.put(replace(task, attempt=attempt, earlier=earlier, status=replace(task.status, running_at=running_at)))

    def add_proxy(self, spec: ServiceSpec, *, nodes: int) -> None:
        """Add a routed service, and the proxy with the running tasks proxy0, proxy1 and so on.

        A service other than web gets one running task, `routed0`.
        """
        if spec.name != "web":
            self.put(a_task("routed0", service=spec.name, node="m1"))
        self.put(PROXY, a_service(spec.name, spec=spec), *(proxy_node(number) for number in range(1, nodes + 1)))
        for _ in ("network", "service"):
            plan = plan_proxy(self.view, new_id=SYSTEM_ENTROPY.new_id, now=self.now)
            self.put(*(each.object for each in (*plan.preparation, *plan.service) if isinstance(each, Create | Update)))
        proxy = proxy_service(self.view)
        self.put(*(a_task(f"proxy{n}", service=proxy, slot=0, node=f"p{n + 1}") for n in range(nodes)))

    async def detect(self) -> tuple[Alert, ...]:
        """Detect the problems, and store those that would be sent."""
        alerts = await detect_problems(self.sources, self.incidents)
        self.incidents = tuple(alert for alert in alerts if is_due(alert, now=self.now) and not alert.caused_by)
        return alerts

    async def run(self, seconds: int) -> set[str]:
        """Detect every 15 s, and return the rules of all incidents meanwhile."""
        rules: set[str] = set()
        for _ in range(seconds // 15):
            self.clock.advance(15)
            await self.detect()
            rules |= self.firing
        return rules

    @property
    def firing(self) -> set[str]:
        return {alert.rule.removeprefix("Pyswarm") for alert in self.incidents}

    async def readings(self) -> Readings:
        """Return what the exporter would read."""
        metrics, expiry = ca_metrics(self.view), self.certificate_expiry.get
        list(
            fill_cluster_metrics(
                metrics, self.view, rights=UNRESTRICTED, outcomes=self.outcomes, certificate_expiry=expiry, now=self.now
            )
        )
        usage = usage_pb2.GetUsageResponse(
            nodes=[
                {
                    "node_id": id,
                    "usage": node.machine,
                    "restarting_containers": node.restarting_containers,
                    "daemon_memory_threshold_bytes": daemon_memory_threshold(self.view.node(id)),
                }
                for id, node in (await self._usage()).nodes.items()
            ],
            services=[
                {
                    "service_id": "web",
                    "oom_kills_total": self.survived_oom_kills["web"],
                    "usage": {"layer": fullest(self.layers.values())},
                }
            ],
        )
        request = volumes_pb2.ListManagedVolumesRequest()
        volumes = volume_reports(list_volumes(self.view, UNRESTRICTED, request, self.now, self.pools))
        servicer = RoutesServicer(
            store=self, writer=None, consensus=self, clock=self.clock, broker=None, query_port=self._query_port
        )
        client = RoutesClient.__new__(RoutesClient)
        client._stub = SimpleNamespace(ListRoutes=lambda request, timeout: servicer.ListRoutes(request, None))
        return Readings(
            raft=await self._raft_status(),
            managers=await self._manager_metrics(),
            cluster=metrics,
            usage=usage,
            external_cas=await self._external_cas(),
            backups=BackupOverview(tuple(volumes), tuple(self.view.all(BackupTarget))),
            routes=await client.routes(with_traffic=True),
        )

    def report_daemon(self, *, memory_mib: int = 40, open_files: int = 30) -> None:
        usage = {"memory_bytes": memory_mib << 20, "open_files": open_files, "open_files_limit": 1000}
        self.daemons["w1"] = [{"name": "pyswarm-runtime", **usage}]

    async def read_barrier(self) -> None:
        """The quorum is never lost."""

    def leader_changes_within(self, seconds: float) -> int:
        return sum(changed_at > self.now - seconds for changed_at in self.leader_change_times)

    async def _usage(self) -> SimpleNamespace:
        disks = {id: {"used_bytes": percent, "total_bytes": 100} for id, percent in self.disk_percent.items()}
        machines = {id: usage_pb2.MachineUsage(disk=disk, daemons=self.daemons.get(id)) for id, disk in disks.items()}
        nodes = {
            id: NodeSummary(
                machine, 0, 0.0, 0, 0, 0, self.restarting_containers.get(id, ()), self.kept_files.get(id, ())
            )
            for id, machine in machines.items()
        }
        nodes |= dict.fromkeys(self.unsampled, NodeSummary(None, 1, 0.0, 0, 0, 0))
        missing = [task for task in self.view.tasks_of_service("web") if task.node_id in self.unsampled]
        return SimpleNamespace(nodes=nodes, services={"web": ServiceSummary(missing=missing, layers=self.layers)})

    async def _raft_status(self) -> raft_pb2.RaftStatusResponse:
        if self.manager_error is not None:
            raise self.manager_error
        reports = {id: None if id in self.silent_managers else {"has_quorum": True} for id in ("m1", "m2")}
        standings = [{"member": {"node_id": id}, "report": report} for id, report in reports.items()]
        return raft_pb2.RaftStatusResponse(group={"standings": standings})

    async def _manager_metrics(self) -> metrics_pb2.ListManagerMetricsResponse:
        fsync = {"bounds_seconds": [0.1, 0.25], "counts": [*self.journal_writes, 0]}
        manager = {"node_id": "m1", "fsync": fsync, "leader_changes": len(self.leader_change_times)}
        manager["failures"] = Counter(failure.feature for failure in self.failure_log.current(self.view))
        unused = {name: {"counts": [0]} for name in ("commit", "loop_lag")}
        follower = {"node_id": "m2", "failures": self.follower_failures, "fsync": fsync}
        followers = [follower | unused] if self.follower_failures else []
        return metrics_pb2.ListManagerMetricsResponse(managers=[manager | unused, *followers])

    async def _external_cas(self) -> ca_pb2.CheckExternalCAsResponse:
        servers = self.view.cluster.root_ca.external_cas
        return ca_pb2.CheckExternalCAsResponse(
            external_cas=[{"url": ca.url, "problem": self.ca_problem} for ca in servers]
        )

    async def _query_port(self, task: Task, port: int, data: bytes) -> bytes:
        self.asked_proxies.append(task.id)
        return self.proxy_responses.get(task.id, b"")
