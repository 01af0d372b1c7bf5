"""A user who sets no option takes one application through deploys, drains, partitions and a restore of the managers.

applications.py has the kinds of storage and of jobs, and rules.py what the user expects of them.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random

from lib.cluster_sim.agent import AgentTask, SimAgent
from lib.cluster_sim.replicas.defaults.agent import StorageAgent
from lib.cluster_sim.replicas.defaults.applications import EVERY_MINUTE, application_of, force_update
from lib.cluster_sim.replicas.defaults.rules import DataRules, JobRules
from lib.cluster_sim.replicas.model import Verdicts
from lib.cluster_sim.simulation import ELECTION_SECONDS, Simulation
from lib.raft.single_node import FAKE_MEMBER
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS, IMAGE_PREFETCH
from pyswarm.common.rules.storage.mount_claims import EXCLUSIVE_MOUNTS
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.core.operations.services import remove_service, stop_or_start_service
from pyswarm.manager.features.volumes.inventory.loop import InventoryLoop
from pyswarm.manager.member.recover import make_only_manager
from pyswarm.manager.raft.port import Member
from pyswarm.manager.store.changes import Create, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Restored
from pyswarm.manager.store.unreplicated import write_entry
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.objects import Cluster, Service
from pyswarm.proto.model.spec import ClusterSpec, ServiceSpec
from pyswarm.proto.model.states import Availability, NodeState, TaskState

ACTIONS = 8
BETWEEN_ACTIONS_SECONDS = (0.5, 15.0)
OUTAGE_SECONDS = (4.0, 30.0)
PEACE_SECONDS = 180.0
HEARTBEAT_SECONDS = 2.0
RESTORE_INDEXES = 100
"""More than the entries that a restore writes."""


class DefaultsSimulation(Simulation):
    networks = ()
    agents: dict[str, StorageAgent]

    def __init__(self, seed: int) -> None:
        self._choices = Random(f"defaults {seed}")
        """Separate from the delays, so that a seed keeps its scenario when the product sends one message more."""
        self._nas: set[int] = set()
        super().__init__(seed)
        self.checker.is_crowded = True  # a replica's data may tie it to a node that takes no tasks
        verdicts = Verdicts(self.report.checks, self._fail)
        self.application = application_of(seed, self._choices)
        self.data = DataRules(self.agents, verdicts)
        self.jobs = JobRules(self.agents, verdicts, runs_every_minute=self.application.schedule == EVERY_MINUTE)
        self._version = 1
        """That of the user's file."""
        self._backup: tuple[int, list[bytes]] | None = None

    async def _scenario(self) -> None:
        """Half of the seeds restore a backup. Half of those took it before the first deploy."""
        restore_step = self._choices.choice([None, self._choices.randrange(2, ACTIONS)])
        backup_step = self._choices.choice([None, self._choices.randrange(restore_step or 1)])
        self._trace(f"{self.application.name} is deployed through {self.application.interface.name}")
        await asyncio.sleep(1.0)
        self._back_up()
        await self._deploy_first()

        async with asyncio.TaskGroup() as actions:
            for step in range(ACTIONS):
                await asyncio.sleep(self._choices.uniform(*BETWEEN_ACTIONS_SECONDS))
                rng = Random(self._choices.random())
                if step == backup_step:
                    self._back_up()
                if step == restore_step:
                    await self._restore(rng)
                else:
                    actions.create_task(self._act(rng))

        self._trace("peace")
        await self._deploy()
        await self._converge(PEACE_SECONDS)

    # -- the cluster

    def _new_cluster(self) -> Cluster:
        history_limit = self._choices.choice([0, 1, 5])
        spec = ClusterSpec(task_history_retention_limit=history_limit, heartbeat_period_seconds=HEARTBEAT_SECONDS)
        return replace(super()._new_cluster(), spec=spec)

    def _new_agents(self) -> Sequence[SimAgent]:
        return [self._new_node(number + 1) for number in range(self._choices.randint(2, 3))]

    def _new_node(self, number: int) -> StorageAgent:
        agent = self._new_agent(number, partial(StorageAgent, nas=self._nas))
        assert isinstance(agent, StorageAgent)
        agent.features = (EXCLUSIVE_MOUNTS, HOST_FOLDERS, IMAGE_PREFETCH)
        agent.node = replace(agent.node, description=replace(agent.node.description, features=agent.features))
        agent.on_completed = lambda held: self.jobs.completed(held)
        return agent

    def _services(self) -> list[ServiceSpec]:
        return []

    def _loops(self) -> Sequence[Loop]:
        inventories = InventoryLoop(self.store, self.writer, self.clock, lambda id, _: self.agents[id].inventory())
        return [Loop("volumes", inventories.run)]

    async def _watch(self, version: int) -> None:
        while True:
            with suppress(Restored):
                await super()._watch(version)
            version = self.store.view.version

    def _container_started(self, agent: SimAgent, held: AgentTask) -> None:
        assert isinstance(agent, StorageAgent)
        (self.jobs if self.application.is_job else self.data).started(agent, held)
        super()._container_started(agent, held)

    # -- actions

    async def _act(self, rng: Random) -> None:
        weights = {
            self._update: 3,
            self._deploy_again: 2,
            self._force: 4 if self.application.is_job else 1,
            self._stop_and_start: 1,
            self._remove_and_deploy: 1,
            self._crash_container: 1,
            self._reboot: 2,
            self._disconnect: 3,
            self._drain_node: 3,
            self._change_leader: 1,
        }
        (action,) = rng.choices(list(weights), list(weights.values()))
        what = action.__name__.lstrip("_")
        self._trace(what)
        self.report.faults[what] += 1
        await action(rng)

    async def _update(self, _rng: Random) -> None:
        self._version += 1
        await self._deploy()

    async def _deploy_again(self, rng: Random) -> None:
        await self._deploy(recreates=rng.random() < 0.7)

    async def _force(self, _rng: Random) -> None:
        def decide(snapshot: Snapshot, service: Service) -> Plan:
            try:
                plan = force_update(snapshot, service)
            except FailedPrecondition as refusal:
                self._trace(f"refused: {refusal.message}")
                return Plan()
            self.jobs.requested()
            return plan

        await self._command(decide)

    async def _stop_and_start(self, rng: Random) -> None:
        await self._command(lambda view, service: stop_or_start_service(view, service.id, is_stopped=True))
        await asyncio.sleep(rng.uniform(0.1, 4.0))
        await self._command(lambda view, service: stop_or_start_service(view, service.id, is_stopped=False))

    async def _remove_and_deploy(self, rng: Random) -> None:
        await self._command(lambda view, service: remove_service(view, service.id))
        await asyncio.sleep(rng.uniform(0.1, 4.0))
        await self._deploy()

    async def _crash_container(self, rng: Random) -> None:
        agent = self._busy_node(rng)
        for task_id in list(agent.tasks):
            agent.crash(task_id)

    async def _reboot(self, rng: Random) -> None:
        await self._outage(self._busy_node(rng), SimAgent.cut_power, seconds=rng.uniform(*OUTAGE_SECONDS))

    async def _disconnect(self, rng: Random) -> None:
        await self._outage(self._busy_node(rng), SimAgent.cut_off, seconds=rng.uniform(*OUTAGE_SECONDS))

    async def _drain_node(self, rng: Random) -> None:
        node_id = self._busy_node(rng).node_id
        await self._set_availability(node_id, Availability.DRAIN)
        await asyncio.sleep(rng.uniform(1.0, 12.0))
        await self._set_availability(node_id, Availability.ACTIVE)

    async def _change_leader(self, _rng: Random) -> None:
        await self._leader_change()

    async def _deploy_first(self) -> None:
        """In an empty cluster, the scheduler would always choose the same node, and so find the data by chance."""
        await self._set_availability("n1", self._choices.choice([Availability.PAUSE] * 2 + [Availability.ACTIVE]))
        await self._deploy()
        await asyncio.sleep(1.0)
        await self._set_availability("n1", Availability.ACTIVE)

    async def _deploy(self, *, recreates: bool = False) -> None:
        deploy = partial(self.application.deploy, recreates=recreates, new_id=self.entropy.new_id)
        while True:
            with suppress(SwarmError):
                async with self.writer.serialized():  # as the API does
                    await self.writer.update(lambda snapshot: deploy(snapshot, self._version), attempts=20)
                return
            await asyncio.sleep(0.2)

    async def _command(self, decide: Callable[[Snapshot, Service], Plan]) -> None:
        """Change the service, if it exists."""
        name = self.application.name
        await self._write(lambda view: decide(view, service) if (service := view.service_by_name(name)) else Plan())

    def _busy_node(self, rng: Random) -> StorageAgent:
        agents = list(self.agents.values())
        busy = [agent for agent in agents if any(not held.status.is_terminal for held in agent.tasks.values())]
        return rng.choice(busy or agents)

    # -- backups of the managers

    def _back_up(self) -> None:
        self._trace("the managers are backed up")
        version, chunks = self.store.backup()
        self._backup = version, list(chunks)

    async def _restore(self, rng: Random) -> None:
        """The managers are lost. The user restores them on a new machine, and deploys the current file."""
        if self._leading is None:
            await asyncio.sleep(max(ELECTION_SECONDS))
        self._trace("the managers are lost")
        self.report.faults["restore"] += 1
        self.consensus.lose_leadership()
        await self._stop_leading()
        await asyncio.sleep(rng.uniform(5.0, 20.0))

        manager = self._new_node(len(self.agents) + 1)
        self.agents[manager.node_id] = manager
        self._load_backup(manager)
        self._trace(f"the backup is restored on {manager.node_id}")
        self.consensus.lead_again()
        self._lead(after_outage=True)
        manager.boot()

        await asyncio.sleep(rng.uniform(0.0, 10.0))
        for node in self.store.view.nodes():
            await self._set_availability(node.id, Availability.ACTIVE)  # the backup may be from during a drain
        await self._deploy()

    def _load_backup(self, manager: StorageAgent) -> None:
        assert self._backup is not None
        index = self.consensus.applied_index + RESTORE_INDEXES
        self.store.restore(*self._backup)

        node = replace(manager.node, created_at=self.clock.now())
        write_entry(self.store, (Create(node),), index=self.consensus.applied_index + 1, entropy=self.entropy)
        member = Member(FAKE_MEMBER.raft_id, node.id, FAKE_MEMBER.raft_addr, FAKE_MEMBER.api_addr)
        make_only_manager(self.store, member, index=index, clock=self.clock, entropy=self.entropy)
        self.consensus.start_anew(member, index=index)
        self.checker.restored()
        self.data.restored()

    # -- peace

    def _what_is_wrong(self) -> str:
        snapshot = self.store.view
        service = snapshot.service_by_name(self.application.name)
        assert service is not None
        if not all(node.status.state is NodeState.READY for node in snapshot.nodes()):
            return "a node is not ready"
        if self.application.is_job:
            return "a run does not end" if service.job_status.is_active else ""

        running = sum(held.is_running for agent in self.agents.values() for held in agent.tasks.values())
        if running == service.spec.replicas_max and not service.update_status.state.is_in_progress:
            return ""
        waiting = (task for task in snapshot.tasks() if task.is_live and task.state < TaskState.RUNNING)
        return f"{running} containers run; {[task.status.err or task.status.message for task in waiting]}"
