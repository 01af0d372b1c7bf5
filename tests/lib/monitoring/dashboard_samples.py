"""Made-up clusters that answer the dashboard's queries, so that pages can be rendered without a manager."""

import math
import random
from collections import Counter
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any

from lib.managers.migration import with_attempts
from lib.monitoring.health import with_health
from msgspec import Struct
from msgspec.structs import replace

from pyswarm.cli.dashboard import records
from pyswarm.cli.dashboard.pages import Request, audit, needs
from pyswarm.cli.dashboard.pages.events import event_matches
from pyswarm.cli.dashboard.records import ClusterView, Result, TaskCounts, Usage
from pyswarm.cli.records import NetworkList, ServiceRow, TaskList
from pyswarm.cli.view.cluster.raft import raft_json
from pyswarm.cli.view.services.releases import ObjectDiff, ReleaseProgress
from pyswarm.cli.view.services.routes import RouteOverview
from pyswarm.cli.view.volumes.backup_problems import BackupOverview
from pyswarm.common.audit_record import Operation, Record
from pyswarm.common.rules.convergence.model import ServiceProgress, Slot
from pyswarm.common.rules.releases import StackHistory
from pyswarm.proto.model import objects, spec
from pyswarm.proto.model.conditions import NodeCondition
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.node_loss import NodeLoss, NodeLossReport, ServiceImpact
from pyswarm.proto.model.objects import Node, Revision, Service, Task, TaskStatus
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.releases import ChangedService, ReleaseFailure, ReleaseStatus, StackLock
from pyswarm.proto.model.resources import Platform, ResourceRequirements, Resources
from pyswarm.proto.model.states import Availability, JobState, NodeState, Reachability, Role, TaskState, UpdateState
from pyswarm.proto.v1 import alerts_pb2, control_pb2, layers_pb2, raft_pb2, usage_pb2

NOW = 1_800_000_000.0
MIB, GIB = 2**20, 2**30
NO_ROOM = ReasonCode.NO_SUITABLE_NODE.of(
    refusals="insufficient resources on 4 nodes; 1 node is down; 1 node is draining"
)
DIGEST = f"sha256:{'5e' * 32}"
_VOLUME = {
    "Name": "shop_data",
    "NodeID": "n",
    "Node": "w1",
    "Status": "in use",
    "Driver": "local",
    "Size": "2GB",
    "Backup": "",
}

_FAILURE = ReleaseFailure("shop_api", "it exits with status 3", "Read its logs.")


class SampleCluster(Struct, frozen=True):
    view: ClusterView
    tasks: tuple[Task, ...]
    revisions: dict[str, Revision]
    events: tuple[control_pb2.ClusterEvent, ...]
    audit: records.AuditLog
    explanation: control_pb2.Explanation
    raft: raft_pb2.RaftStatusResponse
    backups: BackupOverview = BackupOverview()
    routes: RouteOverview = RouteOverview()
    alerts: alerts_pb2.ListAlertsResponse = alerts_pb2.ListAlertsResponse()
    restarts: Mapping[str, records.Restarts] = {}
    output: str = "starting\nfatal: no database"
    secrets: tuple[objects.Secret, ...] = tuple(
        objects.Secret(name, created_at=NOW - 7200, spec=spec.SecretSpec(name)) for name in ("shop_password", "spare")
    )
    configs: tuple[objects.Config, ...] = (objects.Config("c1", spec=spec.ConfigSpec("shop_conf", data=b"port 80")),)
    networks: NetworkList = NetworkList(
        (objects.Network("n1", spec=NetworkSpec("shop_net", internal=True), subnets=(Subnet("10.1.0.0/24"),)),)
    )
    images: tuple[layers_pb2.ClusterImageStatus, ...] = (
        layers_pb2.ClusterImageStatus(
            reference=f"postgres:16@{DIGEST}",
            size_bytes=10**8,
            pushed_at=NOW - 7200,
            keepers=[layers_pb2.ImageHolder(name="w3", is_down=True)],
        ),
    )
    node_volumes: records.NodeVolumes = records.NodeVolumes(
        ({**_VOLUME, "SizeBytes": 2 * 10**9, "Services": "shop_db"},), (("w3", "node w3 is down."),)
    )
    single_points: NodeLossReport = NodeLossReport(
        (NodeLoss(("n",), ("w1",), services=(ServiceImpact("s", "shop_db", "stays down"),)),), unchecked_nodes=2
    )
    history: StackHistory = StackHistory(
        (
            ReleaseStatus(1, "alice", NOW - 90_000, action="deploy", phase="succeeded", has_worked=True),
            ReleaseStatus(2, "ci", NOW - 9000, "5e" * 20, "deploy", "undone", 1, failure=_FAILURE),
            ReleaseStatus(3, "ci", NOW - 70, "7a" * 20, "deploy", "verifying", 1),
        ),
        current=3,
        rollback_target=1,
        changed_services=(ChangedService("shop_web", (objects.HandChange("env DEBUG", "bob", NOW - 30),)),),
        lock=StackLock("bob", "incident 17", NOW - 600),
    )
    changes: tuple[ObjectDiff, ...] = (
        ObjectDiff("service", "shop_api", "changed", (f"image: api:2@{DIGEST} -> api:2@sha256:{'7a' * 32}",)),
        ObjectDiff("secret", "shop_password", "changed"),
    )
    progress: tuple[ServiceProgress, ...] = (
        ServiceProgress("shop_api", 1, 4, (Slot("2", TaskState.PREPARING, False, wait="pulling its image"),)),
    )

    def view_for(self, request: Request) -> ClusterView:
        """Return the view once all that the page needs has loaded."""
        results: dict[records.Query[Any], Result[Any]] = {}
        view = replace(self.view, results=results)
        while missing := [query for query in needs(view, request) if query not in results]:
            results.update({query: Result(self._answer(query)) for query in missing})
        return view

    def requests(self) -> list[Request]:
        """Return every page and tab, for the first and last service, task and node."""
        lists = ("overview", "stacks", "services", "nodes", "routes", "volumes", "events", "audit", "unknown")
        requests = [*map(Request, lists), Request("search", query="w"), Request("search")]
        requests += [Request("resources", tab=tab) for tab in ("", "configs", "networks", "images")]
        requests += [Request("volumes", tab="managed"), Request("volumes", tab="local"), Request("config", "c1")]
        for page, names, tabs in (
            ("stack", sorted({row.service.stack for row in self.view.services.values()} - {""}), "services logs"),
            ("service", [row.service.spec.name for row in self.view.services.values()], "logs events spec why"),
            ("task", [task.id for task in self.tasks], "history why"),
            ("node", list(self.view.nodes), "events details why"),
        ):
            requests += [Request(page, name, tab) for name in names[:1] + names[-1:] for tab in ("", *tabs.split())]
        return requests

    def _answer(self, query: records.Query[Any]) -> Any:
        match query:
            case records.TasksQuery():
                return self._task_page(query)
            case records.UsageQuery():
                return self._usage(query)
            case records.HistoryQuery():
                return self._history(query)
            case records.EventsQuery():
                of_kind = (event for event in self.events if query.kind in ("", event.type))
                return tuple(event for event in of_kind if event_matches(query.text, event, NOW))
            case records.StacksQuery():
                return dict.fromkeys(query.stacks, self.history)
            case records.AuditQuery():
                selected = tuple(record for record in self.audit.records if audit.is_selected(record, query, NOW))
                return replace(self.audit, records=selected)
        return {
            records.AlertsQuery: self.alerts,
            records.BackupsQuery: self.backups,
            records.RoutesQuery: self.routes,
            records.WhyQuery: self.explanation,
            records.RaftQuery: raft_json(self.raft),
            records.SinglePointsQuery: self.single_points,
            records.RestrictionQuery: "",
            records.ReleasesQuery: self.history,
            records.ChangesQuery: self.changes,
            records.ProgressQuery: ReleaseProgress(self.history.releases[-1], self.progress),
            records.LastOutputQuery: self.output,
            records.SecretsQuery: self.secrets,
            records.ConfigsQuery: self.configs,
            records.NetworksQuery: self.networks,
            records.ImagesQuery: self.images,
            records.NodeVolumesQuery: self.node_volumes,
        }[type(query)]

    def _task_page(self, query: records.TasksQuery) -> records.TaskPage:
        services = {id: row.service for id, row in self.view.services.items()}
        slots = {(task.service_id, task.slot) for task in self.tasks if task.id == query.task_id}
        tasks = [
            task
            for task in self.tasks
            if query.service_id in ("", task.service_id)
            and query.node_id in ("", task.node_id)
            and (not query.stack or query.stack == services[task.service_id].stack)
            and (not query.task_id or (task.service_id, task.slot) in slots)
            and (query.with_history or task.is_wanted or not task.state.is_terminal)
        ]
        shown = tuple(tasks[query.offset : query.offset + query.limit])
        listed = TaskList(shown, self.revisions, dict(self.view.nodes), services)
        return records.TaskPage(listed, len(tasks), self.restarts)

    def _usage(self, query: records.UsageQuery) -> Usage:
        rng = random.Random(1)
        nodes, services, tasks = {}, {}, {}
        for id, node in self.view.nodes.items() if query.with_nodes else ():
            counts, cpu_total = self.view.tasks_of_node(id), node.description.resources.nano_cpus / 1e9
            used = usage_pb2.MachineUsage(
                cpu_cores=rng.betavariate(2, 3) * cpu_total,
                memory_bytes=int(rng.uniform(2, 12) * GIB),
                disk=usage_pb2.DiskSpace(used_bytes=rng.randint(12, 94) * GIB, total_bytes=100 * GIB),
            )
            is_ready = node.status.state is NodeState.READY
            nodes[id] = usage_pb2.NodeUsage(
                usage=used if is_ready else None,
                missing_reason=0 if is_ready else usage_pb2.MISSING_REASON_NODE_DOWN,
                cpu_total_cores=cpu_total,
                cpu_reserved_cores=counts.reserved_nano_cpus / 1e9,
                memory_total_bytes=16 * GIB,
                memory_reserved_bytes=counts.reserved_memory_bytes,
            )
        for id, row in self.view.services.items() if query.with_services else ():
            usage = _resource_usage(rng, row.running) if row.running else None
            services[id] = usage_pb2.ServiceUsage(running_tasks=row.running, sampled_tasks=row.running, usage=usage)
        for task in self.tasks[:10_000] if query.with_tasks else ():
            if task.is_live and task.state is TaskState.RUNNING:
                tasks[task.id] = usage_pb2.TaskUsage(usage=_resource_usage(rng, 1))
        return Usage(services, nodes, tasks)

    def _history(self, query: records.HistoryQuery) -> usage_pb2.GetUsageHistoryResponse:
        steps = range(120 - (query.max_points or 120), 120)

        def series(id: str, scale: float) -> usage_pb2.UsageSeries:
            rng = random.Random(id)
            phase = rng.uniform(0, 6)
            load = [math.nan if 40 < n < 47 else 1.2 + 0.5 * math.sin(n / 9 + phase) + rng.random() / 3 for n in steps]
            return usage_pb2.UsageSeries(
                id=id,
                cpu_cores=[each * scale for each in load],
                memory_bytes=[(each * 40 + 300 + n) * scale * 2 * MIB for n, each in zip(steps, load, strict=True)],
                running_tasks=[4 if n < 70 else 6 for n in steps],
            )

        return usage_pb2.GetUsageHistoryResponse(
            times=[NOW - 30 * (119 - n) for n in steps],
            step_seconds=30,
            services=[series(id, 1) for id in query.services],
            nodes=[series(id, 3) for id in query.nodes],
        )


def healthy_cluster() -> SampleCluster:
    nodes = [_node(number) for number in range(6)]
    services = _shop()
    return _cluster(nodes, services, _running_tasks(services, nodes))


def broken_cluster() -> SampleCluster:
    """Return a cluster with a node that is down, a crash loop, a task without a node, and a rolling update."""
    nodes, services = [_node(number) for number in range(6)], _shop()
    full_disk = NodeCondition("DiskFull", "/var/lib/pyswarm has 310MB free", "Run `pyswarm system prune`.", NOW - 900)
    nodes[3] = replace(nodes[3], status=replace(nodes[3].status, conditions=(full_disk,)))
    nodes[4] = replace(nodes[4], spec=replace(nodes[4].spec, availability=Availability.DRAIN))
    down = replace(nodes[5].status, state=NodeState.DOWN, message="heartbeat timeout", changed_at=NOW - 250)
    nodes[5] = replace(nodes[5], status=down)
    by_name = {service.spec.name: service for service in services}
    api = replace(by_name["shop_api"], update_status=objects.UpdateStatus(UpdateState.UPDATING, NOW - 70))
    services[services.index(by_name["shop_api"])] = api
    crash = objects.ContainerStatus("c0ffee", exit_code=137, oom_killed=True)
    pull = ReasonCode.PULLING.of(image="shop/api:2.4.1", current=120, total=260, unit="MB", source="")
    pulling = TaskStatus(TaskState.PREPARING, NOW - 9, f"preparing: {pull}", reason=pull)
    tasks, restarts = [], {}
    for task in _running_tasks(services, nodes):
        replacement = replace(task, id=_id(f"new {task.id}"), attempt=1, why="its node went down")
        if task.service_id == by_name["shop_worker"].id:
            failed = TaskStatus(TaskState.FAILED, NOW - 20, container_status=crash, running_at=NOW - 80)
            waiting = replace(replacement, status=TaskStatus(TaskState.READY, NOW - 19), node_id=nodes[0].id)
            ended = replace(task, status=failed, desired_state=TaskState.SHUTDOWN)
            waiting, ended = with_attempts(by_name["shop_worker"], [waiting, ended])
            restarts[waiting.id] = records.Restarts(3, "task: non-zero exit (137): out of memory", task.id)
            tasks += [waiting, ended]
        elif task.node_id == nodes[5].id:
            if task.service_id == by_name["shop_web"].id:
                tasks.append(
                    replace(
                        replacement,
                        node_id="",
                        status=TaskStatus(TaskState.PENDING, NOW - 250, err=str(NO_ROOM), reason=NO_ROOM),
                    )
                )
            elif task.slot:
                tasks.append(replace(replacement, node_id=nodes[1].id))
            tasks.append(replace(task, desired_state=TaskState.SHUTDOWN))
        else:
            tasks.append(replace(task, status=pulling) if (task.service_id, task.slot) == (api.id, 2) else task)
    cluster, worker_id = _cluster(nodes, services, tasks), by_name["shop_worker"].id
    counts = replace(cluster.view.service_tasks[worker_id], restarts=next(iter(restarts.values())))
    view = replace(cluster.view, service_tasks={**cluster.view.service_tasks, worker_id: counts})
    return replace(cluster, view=view, restarts=restarts)


def large_cluster(node_count: int, *, service_count: int, replicas: int) -> SampleCluster:
    """Return a cluster in which one node in 97 is down, and one in 61 is being drained."""
    nodes = [_node(number) for number in range(node_count)]
    services = [_service(f"team{n // 8}_app{n}", f"app{n}:1.0", replicas, port=9000 + n) for n in range(service_count)]
    tasks = _running_tasks(services, nodes)
    for number in range(60, node_count, 61):
        nodes[number] = replace(nodes[number], spec=spec.NodeSpec(availability=Availability.DRAIN))
    for number in range(96, node_count, 97):
        nodes[number] = replace(
            nodes[number], status=objects.NodeStatus(NodeState.DOWN, "heartbeat timeout", "", NOW - 400)
        )
    return _cluster(nodes, services, tasks)


def empty_cluster() -> SampleCluster:
    return replace(_cluster([_node(0)], [], []), events=(), audit=records.AuditLog())


def _id(seed: str) -> str:
    return "".join(random.Random(seed).choices("abcdefghijklmnopqrstuvwxyz0123456789", k=25))


def _node(number: int) -> Node:
    is_manager = number < 3
    hostname, address = f"m{number + 1}" if is_manager else f"w{number - 2}", f"10.0.{number // 250}.{number % 250 + 2}"
    role = Role.MANAGER if is_manager else Role.WORKER
    manager = objects.ManagerStatus(str(number), f"{address}:2377", Reachability.REACHABLE, leader=number == 0)
    return Node(
        _id(hostname),
        created_at=NOW - 40 * 86400,
        spec=spec.NodeSpec(labels={"zone": "abc"[number % 3], "disk": "ssd"}, role=role),
        description=objects.NodeDescription(
            hostname, Platform("x86_64", "linux"), Resources(8 * 10**9, 16 * GIB), "0.3.0"
        ),
        status=objects.NodeStatus(NodeState.READY, addr=address, changed_at=NOW - 86400),
        role=role,
        manager_status=manager if is_manager else None,
    )


def _service(name: str, image: str, replicas: int = 1, *, port: int = 0, **fields: Any) -> Service:
    container = spec.ContainerSpec(image=f"{image}@{DIGEST}", env=("MODE=production", "PASSWORD=hunter2"))
    networks = (NetworkReference("n1", "shop_net"),) if name.startswith("shop_") else ()
    if name == "shop_db":
        container = replace(
            container, secrets=(spec.SecretReference("shop_password"),), configs=(spec.ConfigReference("c1"),)
        )
    resources = ResourceRequirements(Resources(10**9, GIB), Resources(5 * 10**8, GIB // 2))
    stack, separator, _ = name.partition("_")
    current = spec.ServiceSpec(
        name=name,
        labels={objects.STACK_LABEL: stack} if separator else {},
        task_template=spec.TaskSpec(container, resources, networks=networks),
        **{"mode": spec.ServiceMode(spec.ReplicatedMode(replicas)), **fields},
    )
    before = replace(container, image=f"{image}-rc1", env=("MODE=production", "PASSWORD=swordfish"))
    return Service(
        _id(name),
        created_at=NOW - 9 * 86400 + len(name),
        spec=current,
        previous_spec=replace(current, task_template=replace(current.task_template, container_spec=before)),
        update_status=objects.UpdateStatus(UpdateState.COMPLETED, NOW - 1500, NOW - 1400),
        ports=(spec.PortConfig(target_port=80, published_port=port),) if port else (),
    )


def _shop() -> list[Service]:
    nightly = {
        "mode": spec.ServiceMode(replicated_job=spec.ReplicatedJob()),
        "schedule": spec.CronSchedule("0 3 * * *"),
    }
    return [
        replace(_service("backup", "restic:0.17", **nightly), job_status=objects.JobStatus(4, JobState.COMPLETE)),
        _service("ops_agent", "vector:0.41", mode=spec.ServiceMode(global_mode=spec.GlobalMode())),
        _service("ops_grafana", "grafana:11.2", port=3000),
        _service("shop_api", "registry.example.com/shop/api:2.4.1", 4, autoscale=spec.Autoscale(2, 10, cpu_percent=70)),
        _service("shop_cache", "redis:7.4", 2),
        _service("shop_db", "postgres:16"),
        _service("shop_web", "registry.example.com/shop/web:2.4.1", 6, port=8080),
        _service("shop_worker", "registry.example.com/shop/worker:2.4.1", 2),
    ]


def _running_tasks(services: list[Service], nodes: list[Node]) -> list[Task]:
    status = TaskStatus(TaskState.RUNNING, NOW - 1450, running_at=NOW - 1450)
    tasks: list[Task] = []
    for service in services:
        mode = service.spec.mode
        slots = range(1, mode.replicated.replicas + 1) if mode.replicated else [0] * len(nodes) * (not mode.is_job)
        for slot in slots:
            id, node = f"{service.id[-1:6:-1]}{len(tasks):07}", nodes[len(tasks) % len(nodes)]
            tasks.append(
                Task(id, service_id=service.id, slot=slot, node_id=node.id, status=status, addresses=("10.1.0.7",))
            )
    return tasks


def _counts(tasks: list[Task]) -> TaskCounts:
    states = Counter(task.state for task in tasks if task.is_wanted)
    running, pending = states[TaskState.RUNNING], states[TaskState.PENDING]
    failed = sum(task.state is TaskState.FAILED for task in tasks)
    return TaskCounts(
        running=running,
        pending=pending,
        starting=states.total() - running - pending,
        failed=failed,
        up_to_date=running // 2,
        reserved_nano_cpus=running * 5 * 10**8,
        reserved_memory_bytes=running * GIB // 2,
    )


def _cluster(nodes: list[Node], services: list[Service], tasks: list[Task]) -> SampleCluster:
    groups: dict[str, list[Task]] = {each.id: [] for each in (*nodes, *services)}
    for task in tasks:
        groups[task.service_id].append(task)
        groups.get(task.node_id, []).append(task)
    counts = {id: _counts(group) for id, group in groups.items()}
    rows = [
        ServiceRow(each, counts[each.id].running, sum(t.is_wanted for t in groups[each.id]), each.spec.mode.is_job)
        for each in services
    ]
    by_id = {node.id: node for node in nodes}
    view = ClusterView(
        name="prod",
        viewer=records.Viewer("alice"),
        now=NOW,
        nodes=by_id,
        services={row.service.id: row for row in with_health(rows, TaskList(tuple(tasks), {}, by_id, {}), now=NOW)},
        node_tasks=counts,
        service_tasks=counts,
    )
    revisions = {f"{s.id}.1": Revision(f"{s.id}.1", task_template=s.spec.task_template) for s in services}
    return SampleCluster(view, tuple(tasks), revisions, _events(nodes[-1]), _audit(), _explanation(), _raft(nodes[:3]))


def _resource_usage(rng: random.Random, tasks: int) -> usage_pb2.ResourceUsage:
    return usage_pb2.ResourceUsage(
        cpu_cores=rng.uniform(0.02, 0.5) * tasks,
        memory_bytes=rng.randint(60, 300) * MIB * tasks,
        network=usage_pb2.NetworkRates(received_bytes_per_second=210_000, sent_bytes_per_second=1_900_000),
        pressure=usage_pb2.PressureRatios(cpu=0.04),
        cpu_limit_cores=tasks,
        memory_limit_bytes=tasks * GIB,
    )


def _events(node: Node) -> tuple[control_pb2.ClusterEvent, ...]:
    task, hostname = {"name": "shop_worker.1", "service": "shop_worker", "node": "w1"}, node.description.hostname
    images = {"image.old": "shop/web:2.4.0", "image.new": "shop/web:2.4.1", "version.old": "6", "version.new": "7"}
    events: list[tuple[str, str, str, Mapping[str, str]]] = [
        ("task", "update", "t1", task | {"state.old": "running", "state.new": "failed", "error.new": "out of memory"}),
        ("task", "update", "t1", task | {"state.old": "starting", "state.new": "running"}),
        ("task", "create", "t1", task | {"state": "new", "desired": "running", "why": "its node went down"}),
        ("node", "update", node.id, {"name": hostname, "state.old": "ready", "state.new": "down"}),
        ("node", "update", node.id, {"name": hostname, "condition.raised": "DiskFull", "message": "310MB free"}),
        ("service", "update", _id("shop_web"), {"name": "shop_web", "updatestate.new": "completed"}),
        ("service", "update", _id("shop_web"), {"name": "shop_web", "updatestate.new": "updating", **images}),
        ("secret", "create", "s1", {"name": "shop_password"}),
    ]
    return tuple(
        control_pb2.ClusterEvent(type=kind, action=action, id=id, attributes=attributes, at=NOW - 250 * n, index=99 - n)
        for n, (kind, action, id, attributes) in enumerate(events)
    )


def _audit() -> records.AuditLog:
    entries: list[dict[str, Any]] = [
        {"user": "alice", "action": "node.update", "object": "w2", "result": "ok", "fields": ("availability",)},
        {
            "user": "bob",
            "action": "service.remove",
            "object": "shop_db",
            "result": "refused",
            "reason": "bob is a viewer",
        },
        {
            "user": "ci",
            "action": "stack.deploy",
            "object": "shop",
            "result": "ok",
            "also": (Operation("service.update", "shop_web"),),
        },
    ]
    return records.AuditLog(
        tuple(
            Record(
                number=9 - n,
                time=datetime.fromtimestamp(NOW - 40_000 * n, UTC),
                manager="m1",
                source="10.0.9.4",
                **entry,
            )
            for n, entry in enumerate(entries)
        )
    )


def _explanation() -> control_pb2.Explanation:
    def group(nodes: list[str], name: str, refusal: str) -> control_pb2.NodeGroup:
        return control_pb2.NodeGroup(nodes=nodes, verdicts=[control_pb2.FilterVerdict(filter=name, refusal=refusal)])

    return control_pb2.Explanation(
        kind="service",
        name="shop_web",
        state="5 of 6 tasks are running",
        facts=["shop_web.4 has been waiting for a node for 4 minutes", "Each task reserves 0.5 CPUs and 2GiB"],
        groups=[
            group(["m1", "m2", "m3", "w1"], "resources", "needs 2GiB, 1.2GiB are free"),
            group(["w3"], "ready", "down"),
        ],
        steps=[control_pb2.Step(index=81, at=NOW - 250, what="shop_web.4 was created", cause="w3 went down")],
        remedies=[
            "Bring w3 back, or add a node.",
            "Reserve less: `pyswarm service update --reserve-memory 1G shop_web`",
        ],
    )


def _raft(managers: list[Node]) -> raft_pb2.RaftStatusResponse:
    members = [
        raft_pb2.RaftMemberStatus(
            member=raft_pb2.RaftMember(raft_id=str(number), node_id=node.id),
            report=raft_pb2.RaftMemberReport(
                role="FOLLOWER" if number else "LEADER", term=7, commit_index=48211, journal_bytes=3 * MIB
            ),
            lag=0,
            contact_seconds=0.012,
        )
        for number, node in enumerate(managers)
    ]
    voters = len(members)
    group = {"voters": voters, "reached": voters, "needed": voters // 2 + 1, "fault_tolerance": voters // 2}
    return raft_pb2.RaftStatusResponse(
        group={"quorum": raft_pb2.HELD, "standings": members, **group},
        hostnames={node.id: node.description.hostname for node in managers},
    )
