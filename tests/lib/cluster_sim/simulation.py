"""Run one seed: a whole cluster on a virtual clock, with faults, service changes and invariant checks.

The manager is the real one except for consensus and the network: store, writer, dispatcher with its liveness tracking,
orchestrator and scheduler run as they do in a daemon. Consensus is a slow single-member group that changes its leader;
nodes and their agents are simulated (agent.py). Faults last `FAULT_SECONDS`; then everything heals, and within
`PEACE_SECONDS` exactly the desired tasks must run. overload.py has a scenario with slow managers.

Everything random comes from the seed.
"""

import asyncio
import contextlib
import logging
import random
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, TypeVar

from cryptography.hazmat.primitives.asymmetric import ec
from lib.cluster_sim.agent import BROKEN, MISSING, UNWELL, AgentTask, SimAgent
from lib.cluster_sim.invariants import InvariantBroken, InvariantChecker
from lib.cluster_sim.network_invariants import NetworkChecker
from lib.managers.features import FEATURES, create_service, update_service
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.sim.virtual_time import VirtualLoop
from lib.specs.builders import a_cluster, a_service_spec
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.heartbeat_timing import BLIP_SECONDS
from pyswarm.common.rules.tasks.slot_history import slot_key
from pyswarm.manager.core.ca.root import key_to_pem
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.leader.leadership import lead
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.core.operations.networks import create_network
from pyswarm.manager.migrations.previous_format import FORMAT_7
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit, Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.conditions import DAEMON_UNRESPONSIVE, DISK_FULL, MEMORY_PRESSURE, NodeCondition
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import Cluster, Service, Task
from pyswarm.proto.model.spec import (
    CronSchedule,
    Dependency,
    GlobalJob,
    PortConfig,
    ReplicatedJob,
    ReplicatedMode,
    RestartPolicy,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import (
    Availability,
    Concurrency,
    FailureAction,
    JobState,
    NodeState,
    Persistence,
    StableSlots,
    StartCondition,
    TaskState,
    UpdateOrder,
)

T = TypeVar("T")

FAULT_SECONDS = 90.0
PEACE_SECONDS = 180.0
"""A stopped update, its delays and the restart back-off of what failed are over long before."""

COMMIT_SECONDS = (0.001, 0.02)
ELECTION_SECONDS = (0.3, 1.5)
DECISION_SECONDS = (0.0, 0.3)
BETWEEN_FAULTS_SECONDS = (0.5, 8.0)
BETWEEN_BLIPS_SECONDS = 8.0
"""Of one node: two blips in quick succession are one longer one."""

STORY_LINES = 80

NETWORKS = (NetworkSpec("back", subnets=(Subnet("10.9.0.0/26"),)), NetworkSpec("front", ipv6=True))
"""The first is so small that addresses come round again."""

_TICKET_KEY_PEM = key_to_pem(ec.derive_private_key(1, ec.SECP256R1()))
"""Fixed, so that a seed gives the same store in every process."""


class Broken(Exception):
    """A seed that shows a defect: the violated invariant, and the tail of the trace."""

    def __init__(self, seed: int, why: BaseException, trace_lines: Iterable[str]) -> None:
        super().__init__("\n".join([f"seed {seed}: {type(why).__name__}: {why}", *trace_lines]))


@dataclass
class Report:
    seed: int
    commits: int = 0
    placements: int = 0
    nodes_lost: int = 0
    reinstatements: int = 0
    scheduled_runs: int = 0
    completions: int = 0
    releases: int = 0
    timeouts: int = 0
    """Requests that agents gave up because the managers were slow."""
    faults: Counter[str] = field(default_factory=Counter)
    predictions: Counter[str] = field(default_factory=Counter)
    """How often each prediction about a node loss met each event."""
    unlisted_outages: set[str] = field(default_factory=set)
    """The services that ended up down, although the prediction did not list them."""
    checks: Counter[str] = field(default_factory=Counter)
    """How often each rule about replicas was checked, or a case was excused."""
    decisions: list[str] = field(default_factory=list)
    virtual_seconds: float = 0.0
    digest: str = ""


class _LoopClock:
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    monotonic = now


class _SlowConsensus(SingleNodeConsensus):
    """A proposal is delayed each way: it can be lost before it commits, or commit without the caller learning of it."""

    def __init__(self, store: Store, rng: random.Random) -> None:
        super().__init__(store)
        self._rng = rng
        self.delay: Callable[[int], Awaitable[None]] | None = None
        """Called with the size of each proposal, before it commits."""

    async def propose(self, payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        if self.delay is not None:
            await self.delay(len(payload))
        await asyncio.sleep(self._rng.uniform(*COMMIT_SECONDS))
        outcome = await super().propose(payload, timeout_seconds=timeout_seconds)
        await asyncio.sleep(self._rng.uniform(*COMMIT_SECONDS))
        return outcome


class Simulation:
    networks: Sequence[NetworkSpec] = NETWORKS

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng = random.Random(seed)
        self.clock = _LoopClock()
        self.entropy = SeededEntropy(seed)
        self.store = Store(conversion=FORMAT_7)
        self.consensus = _SlowConsensus(self.store, self.rng)
        self.writer = self._new_writer()
        self.edge: Dispatcher | None = None
        self.story: deque[str] = deque(maxlen=STORY_LINES)
        self.report = Report(seed)
        self.agents = {agent.node_id: agent for agent in self._new_agents()}
        self.checker = InvariantChecker(self.agents)
        self.network_checker = NetworkChecker(self.agents)
        self._leading: asyncio.Task[None] | None = None
        self._broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._faulty: set[str] = set()
        self._blipped: dict[str, float] = {}

    def _new_cluster(self) -> Cluster:
        cluster = a_cluster(version=0)
        return replace(cluster, root_ca=replace(cluster.root_ca, ticket_key_pem=_TICKET_KEY_PEM))

    def _new_agents(self) -> Sequence[SimAgent]:
        return [self._new_agent(number) for number in range(1, self.rng.randint(3, 6) + 1)]

    def _new_agent(self, number: int, kind: Callable[..., SimAgent] = SimAgent) -> SimAgent:
        return kind(
            f"n{number}",
            {"zone": "ab"[number % 2]},
            rng=self.rng,
            edge=lambda: self.edge,
            started=self._container_started,
            on_stop_requested=self._on_stop_requested,
        )

    async def run(self) -> Report:
        work = asyncio.create_task(self._run())
        try:
            await asyncio.wait([work, self._broken], return_when=asyncio.FIRST_COMPLETED)
            if self._broken.done():
                self._broken.result()
            await work
        finally:
            work.cancel()
            for agent in self.agents.values():
                agent.cut_power()
            await self._stop_leading()
            with contextlib.suppress(asyncio.CancelledError):
                await work
        self.report.placements, self.report.nodes_lost = self.checker.placements, self.checker.nodes_lost
        self.report.reinstatements = self.checker.reinstatements
        self.report.scheduled_runs = self.checker.runs
        self.report.releases = self.network_checker.releases
        self.report.completions = sum(t.state is TaskState.COMPLETE for t in self.store.view.tasks())
        self.report.commits = self.store.view.version
        self.report.virtual_seconds = asyncio.get_running_loop().time()
        self.report.digest = self.store.digest()
        return self.report

    async def _run(self) -> None:
        await self.writer.write([Create(self._new_cluster()), *(Create(a.node) for a in self.agents.values())])
        watching = asyncio.create_task(self._watch(self.store.view.version))
        watching.add_done_callback(self._ended)
        self._lead()
        for agent in self.agents.values():
            agent.boot()
        for network in self.networks:
            await self._write(
                lambda snapshot, spec=network: create_network(snapshot, spec, new_id=self.entropy.new_id)[0]
            )
        for spec in self._services():
            await self._write(lambda snapshot, spec=spec: create_service(snapshot, spec, new_id=self.entropy.new_id))
        await self._scenario()
        watching.cancel()

    async def _scenario(self) -> None:
        loop = asyncio.get_running_loop()
        ends = loop.time() + FAULT_SECONDS
        async with asyncio.TaskGroup() as faults:
            while loop.time() < ends:
                await asyncio.sleep(self.rng.uniform(*BETWEEN_FAULTS_SECONDS))
                faults.create_task(self._fault())
        await self._heal()
        await self._converge(PEACE_SECONDS)

    # -- the manager

    def _new_writer(self) -> Writer:
        return Writer(self.consensus, self.store, clock=self.clock, entropy=self.entropy)

    def _lead(self, *, after_outage: bool = False) -> None:
        self.writer = self._new_writer()
        edge = self.edge = Dispatcher(
            store=self.store,
            writer=self.writer,
            clock=self.clock,
            entropy=self.entropy,
            after_outage=after_outage,
            hooks=FEATURES,
        )
        leading = lead(
            store=self.store,
            writer=self.writer,
            clock=self.clock,
            entropy=self.entropy,
            consensus=self.consensus,
            offload=self._decide_in_thread,
            failure_log=StrictFailureLog(),
            extra_loops=[Loop("dispatcher", lambda failures: edge.run(failures.log), is_vital=True), *self._loops()],
            hooks=FEATURES,
        )
        self._leading = asyncio.create_task(leading)
        self._leading.add_done_callback(self._ended)

    def _loops(self) -> Sequence[Loop]:
        """Return the features' loops for a new term."""
        return ()

    async def _decide_in_thread(self, decide: Callable[[], T], *, tasks: int) -> T:
        """Decide on the current snapshot and return the result late, as a slow thread does."""
        decision = decide()
        await asyncio.sleep(self.rng.uniform(*DECISION_SECONDS))
        return decision

    def _ended(self, task: "asyncio.Task[None]") -> None:
        if not task.cancelled() and task.exception() is not None and not self._broken.done():
            self._broken.set_exception(task.exception() or AssertionError("the leader's loops ended"))

    async def _stop_leading(self) -> None:
        leading, self._leading, self.edge = self._leading, None, None
        if leading is not None:
            leading.cancel()
            await asyncio.wait([leading])

    # -- invariant checks

    async def _watch(self, version: int) -> None:
        with self.store.watch_after(version, limit=1_000_000) as commits:
            async for commit in commits:
                self._committed(commit)

    def _committed(self, commit: Commit) -> None:
        for event in commit.events:
            self._trace(f"v{commit.version} {event.action} {_short(event.object)}")
        self._check(lambda: self.checker.committed(commit, self.clock.now()))
        if self.networks:
            self.network_checker.committed(commit, self.clock.now())

    def _container_started(self, agent: SimAgent, held: AgentTask) -> None:
        self._trace(f"{agent.node_id}: {held.assigned.task.id[:6]} runs")
        self._check(lambda: self.checker.started(held, self.store.view, self.clock.now()))
        self._check(lambda: self.network_checker.started(agent, held, self.store.view))

    def _on_stop_requested(self, held: AgentTask) -> None:
        self._trace(f"{held.assigned.task.id[:6]} is asked to stop")
        self._check(lambda: self.network_checker.stop_requested(held, self.clock.now()))

    def _check(self, check: Any) -> None:
        try:
            check()
        except InvariantBroken as broken:
            self._fail(broken)

    def _fail(self, broken: InvariantBroken) -> None:
        if not self._broken.done():
            self._broken.set_exception(broken)

    def _trace(self, what: str) -> None:
        self.story.append(f"{asyncio.get_running_loop().time():10.3f} {what}")

    # -- user actions

    def _services(self) -> list[ServiceSpec]:
        specs = [self._service(f"s{number}") for number in range(self.rng.randint(1, 3))]
        if self.seed % 4 == 3:
            specs = [replace(spec, persistence=Persistence.PERSISTENT) for spec in specs]
        if self.seed % 3:
            specs[-1] = _with_stable_slots(specs[-1], (StableSlots.ORDERED, StableSlots.PARALLEL)[self.seed % 3 - 1])
        if self.seed % 2:
            awaited = Dependency(specs[0].name, StartCondition.HEALTHY)
            specs.insert(0, a_service_spec("late", image="web:1", replicas=2, depends_on=(awaited,)))
        return specs + self.rng.choice([[], [self._job("job")], [self._scheduled("cron")], [self._job("job")]])

    def _job(self, name: str) -> ServiceSpec:
        total = self.rng.randint(1, 8)
        job = self.rng.choice([ReplicatedJob(self.rng.randint(1, 4), total), ReplicatedJob(0, total), GlobalJob()])
        return a_service_spec(name, image="web:1", job=job, restart=RestartPolicy(delay_seconds=1.0))

    def _scheduled(self, name: str) -> ServiceSpec:
        concurrency = self.rng.choice([Concurrency.ALLOW, Concurrency.FORBID, Concurrency.REPLACE])
        schedule = CronSchedule("* * * * *", concurrency=concurrency, missed_run_window_seconds=30.0)
        return replace(self._job(name), schedule=schedule)

    def _service(self, name: str) -> ServiceSpec:
        order = self.rng.choice([UpdateOrder.STOP_FIRST, UpdateOrder.START_FIRST])
        update = UpdateConfig(
            parallelism=self.rng.randint(0, 2),
            delay_seconds=self.rng.choice([0.0, 1.0]),
            order=order,
            monitor_seconds=2.0,
            failure_action=FailureAction.RETRY if self.seed % 5 in (1, 2) else FailureAction.PAUSE,
            canary=self.rng.choice([(), (), ("1",), ("1", "2")]),
        )
        return a_service_spec(
            name,
            image="web:1",
            replicas=self.rng.randint(1, 6),
            is_global=self.rng.random() < 0.2,
            constraints=self.rng.choice([(), (), ("node.labels.zone==a",)]),
            reserve_cpus=self.rng.choice([0, 0.1]),
            restart=RestartPolicy(delay_seconds=self.rng.choice([0.0, 1.0, 5.0])),
            update=update,
            networks=self.rng.choice([(), ("back",), ("back",), ("back", "front")]),
            ports=self.rng.choice([(), (), (PortConfig(target_port=80),)]),
        )

    async def _write(self, decide: Any) -> None:
        """A user's write, retried until a leader accepts it."""
        while True:
            try:
                await self.writer.update(decide, attempts=20)
                return
            except SwarmError:
                await asyncio.sleep(0.2)

    async def _change(self) -> None:
        service = self.rng.choice(list(self.store.view.services()))
        spec = service.spec
        kind = self.rng.random()
        if kind < 0.4 and spec.mode.replicated is not None:
            mode = replace(spec.mode, replicated=replace(spec.mode.replicated, replicas=self.rng.randint(0, 6)))
            spec = replace(spec, mode=mode)
        elif kind < 0.5 and spec.update_config.order is UpdateOrder.STOP_FIRST and not spec.stable_slots:
            spec = _with_stable_slots(spec, StableSlots.ORDERED)  # scaling down may have left gaps
        else:
            image = f"{self.rng.choice([BROKEN, UNWELL, MISSING])}:1" if kind > 0.8 else f"web:{self.rng.randint(1, 9)}"
            spec = self._with_image(spec, image)
        self._trace(f"update {service.spec.name}")
        await self._respecify(service.id, spec)

    @staticmethod
    def _with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
        container = replace(spec.task_template.container_spec, image=image)
        return replace(spec, task_template=replace(spec.task_template, container_spec=container))

    async def _respecify(self, service_id: str, spec: ServiceSpec) -> None:
        def change(seen: Snapshot) -> Plan:
            service = seen.service(service_id)
            assert service is not None
            return update_service(seen, service.id, service.version, spec)

        await self._write(change)

    async def _set_availability(self, node_id: str, availability: Availability) -> None:
        def change(seen: Snapshot) -> Plan:
            node = seen.node(node_id)
            assert node is not None
            spec = replace(node.spec, availability=availability)
            changes: tuple[Change, ...] = (Update(replace(node, spec=spec, availability_since=self.clock.now())),)
            return Plan(() if spec == node.spec else changes)

        await self._write(change)

    # -- faults

    async def _fault(self) -> None:
        name, fault = self.rng.choice(
            [
                ("power", self._power_cut),
                ("blip", self._blip),
                ("blip", self._blip),
                ("cut", self._long_cut),
                ("leader", self._leader_change),
                ("leader", self._leader_change),
                ("update", self._change),
                ("update", self._change),
                ("drain", self._drain),
                ("crash", self._crash),
                ("condition", self._condition),
            ]
        )
        self.report.faults[name] += 1
        await fault()

    def _sound_node(self) -> SimAgent | None:
        now = self.clock.now()
        sound = [id for id in self.agents if id not in self._faulty and self._blipped.get(id, 0.0) <= now]
        return self.agents[self.rng.choice(sound)] if sound else None

    @contextlib.contextmanager
    def _faulty_node(self, what: str) -> Any:
        agent = self._sound_node()
        if agent is None:
            yield None
            return
        self._faulty.add(agent.node_id)
        self._trace(f"{agent.node_id}: {what}")
        yield agent
        self._trace(f"{agent.node_id}: recovers")
        agent.recover()
        self._faulty.discard(agent.node_id)
        self._blipped[agent.node_id] = self.clock.now() + BETWEEN_BLIPS_SECONDS

    async def _outage(self, agent: SimAgent, begin: Callable[[SimAgent], None], *, seconds: float) -> None:
        if agent.node_id in self._faulty:
            return
        self._faulty.add(agent.node_id)
        self._trace(f"{agent.node_id}: {begin.__name__}")
        begin(agent)
        await asyncio.sleep(seconds)

        self._trace(f"{agent.node_id}: recovers")
        agent.recover()
        assert self.store.view.cluster is not None
        await asyncio.sleep(self.store.view.cluster.spec.heartbeat_period_seconds)
        self._faulty.remove(agent.node_id)

    async def _power_cut(self) -> None:
        with self._faulty_node("loses power") as agent:
            if agent is not None:
                agent.cut_power()
                await asyncio.sleep(self.rng.uniform(0.5, 20.0))

    async def _blip(self) -> None:
        with self._faulty_node("blip") as agent:
            if agent is not None:
                self.rng.choice([agent.freeze, agent.cut_off])()
                await asyncio.sleep(self.rng.uniform(0.1, BLIP_SECONDS))

    async def _long_cut(self) -> None:
        with self._faulty_node("cut off") as agent:
            if agent is not None:
                self.rng.choice([agent.freeze, agent.cut_off])()
                await asyncio.sleep(self.rng.uniform(5.0, 20.0))

    async def _condition(self) -> None:
        type = self.rng.choice([DISK_FULL, DAEMON_UNRESPONSIVE, MEMORY_PRESSURE])
        with self._faulty_node(type) as agent:
            if agent is not None:
                agent.impair(type)
                await asyncio.sleep(self.rng.uniform(0.0, 8.0))
                agent.conditions = (NodeCondition(type),)
                await asyncio.sleep(self.rng.uniform(5.0, 30.0))

    async def _leader_change(self) -> None:
        if self._leading is None:
            return
        self._trace("the leader dies")
        self.consensus.lose_leadership()
        await self._stop_leading()
        await asyncio.sleep(self.rng.uniform(*ELECTION_SECONDS))
        self.consensus.lead_again()
        self._trace("a new leader")
        self._lead()

    async def _drain(self) -> None:
        node_id = self.rng.choice(sorted(self.agents))
        self._trace(f"{node_id}: drained")
        await self._set_availability(node_id, Availability.DRAIN)
        await asyncio.sleep(self.rng.uniform(1.0, 15.0))
        await self._set_availability(node_id, Availability.ACTIVE)

    async def _crash(self) -> None:
        running = [(a, id) for a in self.agents.values() for id, held in sorted(a.tasks.items()) if held.is_running]
        if running:
            agent, task_id = self.rng.choice(running)
            self._trace(f"{agent.node_id}: {task_id[:6]} crashes")
            agent.crash(task_id)

    # -- peace

    async def _heal(self) -> None:
        self._trace("peace")
        for agent in self.agents.values():
            agent.recover()
        for service in list(self.store.view.services()):
            spec, image = service.spec, service.spec.task_template.container_spec.image
            if BROKEN in image or UNWELL in image or MISSING in image:
                spec = self._with_image(spec, "web:10")
            if spec.mode.replicated is not None and not spec.mode.replicated.replicas:
                # Another one may wait for it.
                spec = replace(spec, mode=replace(spec.mode, replicated=ReplicatedMode(1)))
            if spec != service.spec:
                await self._respecify(service.id, spec)

    async def _converge(self, seconds: float) -> None:
        loop = asyncio.get_running_loop()
        ends = loop.time() + seconds
        while wrong := self._what_is_wrong():
            if loop.time() > ends:
                raise InvariantBroken(f"{seconds:g} s after the last fault: {wrong}")
            await asyncio.sleep(1.0)

    def _what_is_wrong(self) -> str:
        snapshot = self.store.view
        dead = {id for id, agent in self.agents.items() if not agent.is_on}
        for node in snapshot.nodes():
            if node.status.state is not NodeState.READY and node.id not in dead:
                return f"node {node.id} is {node.status.state.name}"
        running = Counter(
            (held.assigned.task.service_id, held.assigned.task.slot or held.assigned.task.node_id)
            for agent in self.agents.values()
            for held in agent.tasks.values()
            if held.is_running and not self._is_job(snapshot, held)
        )
        services = [service for service in snapshot.services() if not service.spec.mode.is_job]
        wanted = Counter(key for service in services for key in self._wanted(service, snapshot))
        if running != wanted:
            return f"{dict(running)} runs, not {dict(wanted)}"
        jobs = [s for s in snapshot.services() if s.spec.mode.is_job and s.spec.schedule is None]
        undone = "; ".join(filter(None, (self._what_is_undone(snapshot, job) for job in jobs)))
        return undone or self.network_checker.stale_views(snapshot, dead=dead)

    @staticmethod
    def _is_job(snapshot: Snapshot, held: AgentTask) -> bool:
        service = snapshot.service(held.assigned.task.service_id)
        return service is not None and service.spec.mode.is_job

    def _what_is_undone(self, snapshot: Snapshot, service: Any) -> str:
        """A job's present run is complete when each of its slots has completed, and nothing of it works on."""
        tasks = [t for t in snapshot.tasks_of_service(service.id) if t.job_iteration == service.job_status.iteration]
        done = {slot_key(service, t) for t in tasks if t.state is TaskState.COMPLETE}
        job = service.spec.mode.replicated_job
        slots = set(range(1, job.total_completions + 1)) if job is not None else set(self.agents)
        is_over = service.job_status.state is JobState.COMPLETE and not any(t.is_live for t in tasks)
        return "" if done == slots and is_over else f"job {service.spec.name}: {sorted(done)} of {sorted(slots)} done"

    def _wanted(self, service: Any, snapshot: Snapshot) -> list[tuple[str, object]]:
        if service.spec.mode.replicated is not None:
            return [(service.id, slot) for slot in self._slots(service, snapshot)]
        constraints = service.spec.task_template.placement.constraints
        return [
            (service.id, id) for id, a in self.agents.items() if not constraints or a.node.spec.labels["zone"] == "a"
        ]

    @staticmethod
    def _slots(service: Any, snapshot: Snapshot) -> list[object]:
        """The slots in use: how many there are is fixed, and their numbers only if they are stable."""
        slots = sorted({slot_key(service, t) for t in snapshot.tasks_of_service(service.id) if t.is_wanted})
        wanted = service.spec.mode.replicated.replicas
        if service.spec.stable_slots:
            return list(range(1, wanted + 1))
        return list(slots) if len(slots) == wanted else [f"{wanted} slots"]


def _with_stable_slots(spec: ServiceSpec, mode: StableSlots) -> ServiceSpec:
    if spec.mode.replicated is None:
        return spec
    return replace(spec, stable_slots=mode, update_config=replace(spec.update_config, order=UpdateOrder.STOP_FIRST))


def _short(subject: Any) -> str:
    if isinstance(subject, Service):
        update = subject.update_status
        return f"Service {subject.id[:6]} {subject.spec.name} @{subject.spec_version} {update.state.name}"
    if isinstance(subject, Task):
        where = f"{subject.service_id[:6]}.{subject.slot} @{subject.spec_version} {subject.node_id}"
        why = subject.stop_why or subject.status.err or subject.status.message
        return f"Task {subject.id[:6]} {where} {subject.state.name} {subject.desired_state.name} {why[:100]}".strip()
    status = getattr(subject, "status", None)
    state = getattr(getattr(status, "state", None), "name", "")
    return f"{type(subject).__name__} {subject.id[:6]} {getattr(subject, 'node_id', '')} {state}".strip()


def simulate(seed: int, kind: Callable[[int], Simulation] = Simulation) -> Report:
    """Run one seed to its end. Raises Broken."""
    logging.disable(logging.CRITICAL)
    loop = VirtualLoop()
    unexpected: list[str] = []
    loop.set_exception_handler(lambda _, context: unexpected.append(f"{context}"))
    simulation: Simulation | None = None

    async def run() -> Report:
        nonlocal simulation
        simulation = kind(seed)
        return await simulation.run()

    try:
        report = loop.run_until_complete(run())
        if unexpected:
            raise InvariantBroken(unexpected[0])
        return report
    except Exception as why:
        raise Broken(seed, why, [] if simulation is None else simulation.story) from why
    finally:
        loop.close()
        logging.disable(logging.NOTSET)
