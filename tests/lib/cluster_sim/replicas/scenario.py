"""Replicas on full nodes go through crashes, bad updates, rollbacks, reboots and the upgrade of the store's format.

The rules are in disks.py, room.py and versions.py, and those for the final state in outcome.py.
defaults/ has a second scenario, with jobs, other kinds of storage and restores.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from random import Random

from lib.cluster_sim.agent import CRASHING, MISSING, AgentTask, SimAgent
from lib.cluster_sim.replicas import specs
from lib.cluster_sim.replicas.disks import DiskAgent, DiskModel
from lib.cluster_sim.replicas.model import Verdicts, template_of
from lib.cluster_sim.replicas.outcome import Outcome
from lib.cluster_sim.replicas.room import RoomModel
from lib.cluster_sim.replicas.versions import PAUSED, VersionModel
from lib.cluster_sim.simulation import Simulation
from lib.managers.features import create_service, update_service
from lib.managers.migration import next_migration_write
from lib.specs.builders import GIB, a_node
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS, IMAGE_PREFETCH
from pyswarm.manager.core.operations.services import pause_or_resume_update, remove_service, stop_or_start_service
from pyswarm.manager.store.changes import Plan
from pyswarm.manager.store.formats import FORMAT, PREVIOUS_FORMAT, has_older_managers
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Commit
from pyswarm.proto.model.objects import Cluster, Service
from pyswarm.proto.model.spec import ClusterSpec, ReplicatedMode, ServiceSpec
from pyswarm.proto.model.states import Availability

HISTORY_LIMITS = (-1, 5, 1, 0)
ACTIONS = 12
BETWEEN_ACTIONS_SECONDS = (0.2, 7.0)
PEACE_SECONDS = 120.0
UPGRADE_EVERY = 5
"""One seed in so many begins with the old format."""

HEARTBEAT_SECONDS = 2.0
"""Longer than the default, with which heartbeats would be much of a seed's cost."""


class ReplicaSimulation(Simulation):
    networks = ()
    agent_kind = DiskAgent

    def __init__(self, seed: int) -> None:
        self._choices = Random(f"replicas {seed}")
        """Separate from the delays, so that a seed keeps its scenario when the product sends one message more."""
        super().__init__(seed)
        self.checker.is_crowded = True
        self.verdicts = Verdicts(self.report.checks, self._fail)
        self.disks = DiskModel(self.agents, self.verdicts)
        self.room = RoomModel(self.disks, self.verdicts)
        self.versions = VersionModel(self.verdicts)
        self.history_limit = self._choices.choice(HISTORY_LIMITS)
        self._format = PREVIOUS_FORMAT if seed % UPGRADE_EVERY == UPGRADE_EVERY - 1 else FORMAT
        """What the oldest manager reads."""
        self._specs = specs.random_services(self._choices)
        self._has_filler = self._choices.random() < 0.5
        self._tags = count(1)

    async def _scenario(self) -> None:
        await asyncio.sleep(self._choices.uniform(1.0, 4.0))
        if self._has_filler:
            await self._create(specs.random_filler(self._choices, len(self.agents), self._choices.choice(self._specs)))

        upgrade_step = self._choices.randrange(2, ACTIONS - 3)
        async with asyncio.TaskGroup() as actions:
            for step in range(ACTIONS):
                await asyncio.sleep(self._choices.uniform(*BETWEEN_ACTIONS_SECONDS))
                self.disks.write_everywhere(self.store.view)
                if step == upgrade_step:
                    actions.create_task(self._upgrade())
                actions.create_task(self._act(Random(self._choices.random())))

        await self._heal()
        await self._converge(PEACE_SECONDS)

    # -- the cluster

    def _new_cluster(self) -> Cluster:
        spec = ClusterSpec(task_history_retention_limit=self.history_limit, heartbeat_period_seconds=HEARTBEAT_SECONDS)
        return replace(super()._new_cluster(), spec=spec, format=self._format)

    def _new_agents(self) -> Sequence[SimAgent]:
        agents = [self._new_agent(number + 1, self.agent_kind) for number in range(self._choices.randint(2, 3))]
        for agent in agents:
            agent.node = a_node(agent.node_id, memory_bytes=specs.NODE_GIB * GIB, generic=("gpu=1",), version=0)
            agent.features = (HOST_FOLDERS, IMAGE_PREFETCH)
            agent.node = replace(agent.node, description=replace(agent.node.description, features=agent.features))
        return agents

    def _services(self) -> list[ServiceSpec]:
        return self._specs

    async def _upgrade(self) -> None:
        if has_older_managers(self.store.view):
            self._trace("the last manager is upgraded")
            self.report.faults["upgrade"] += 1
            self._format = FORMAT
            await self._stop_leading()
            while changes := next_migration_write(self.store.view, now=self.clock.now()):
                await self.writer.write_batch(changes, are_stamped=True)
            self._lead()

    def _committed(self, commit: Commit) -> None:
        super()._committed(commit)
        self.disks.committed(commit)
        self.room.committed(commit)
        self.versions.committed(commit, self.clock.now())

    def _container_started(self, agent: SimAgent, held: AgentTask) -> None:
        super()._container_started(agent, held)
        assert isinstance(agent, DiskAgent)
        self.disks.started(agent, held, self.store.view)

    # -- actions

    async def _act(self, rng: Random) -> None:
        data_weight = 1.5 if self._has_filler else 4  # only a node with room can attract a replica away from its data
        weights = {
            self._crash_replica: 3,
            self._reboot: 2,
            self._disconnect: 1,
            self._drain_node: 1,
            self._change_leader: 1,
            self._good_update: 2,
            self._bad_update: 3,
            self._change_volume: data_weight,
            self._roll_back: 1,
            self._pause_or_resume: 1,
            self._scale: 3,
            self._stop_and_start: 1,
            self._recreate: data_weight / 2,
        }
        (action,) = rng.choices(list(weights), list(weights.values()))
        name, what = rng.choice(self._specs).name, action.__name__.lstrip("_")
        self._trace(f"{what}: {name}")
        self.report.faults[what] += 1
        await action(name, rng)

    async def _crash_replica(self, name: str, rng: Random) -> None:
        for _ in range(rng.choice([1, 1, 3])):
            if containers := self._containers(name):
                agent, task_id = rng.choice(containers)
                agent.crash(task_id)
            await asyncio.sleep(rng.uniform(1.0, 3.0))

    async def _reboot(self, name: str, rng: Random) -> None:
        await self._outage(self._node_of(name, rng), SimAgent.cut_power, seconds=rng.uniform(1.0, 14.0))

    async def _disconnect(self, name: str, rng: Random) -> None:
        await self._outage(self._node_of(name, rng), SimAgent.cut_off, seconds=rng.uniform(4.0, 14.0))

    async def _drain_node(self, name: str, rng: Random) -> None:
        node_id = self._node_of(name, rng).node_id
        await self._set_availability(node_id, Availability.DRAIN)
        await asyncio.sleep(rng.uniform(1.0, 8.0))
        await self._set_availability(node_id, Availability.ACTIVE)

    async def _change_leader(self, _name: str, _rng: Random) -> None:
        await self._leader_change()

    async def _good_update(self, name: str, rng: Random) -> None:
        resize = partial(specs.with_memory, gib=rng.randint(1, 3))
        await self._edit(
            name, *rng.choice([[self._program(specs.GOOD)], [self._program(specs.GOOD), resize], [resize]])
        )

    async def _bad_update(self, name: str, rng: Random) -> None:
        too_large = partial(specs.with_memory, gib=specs.NODE_GIB + 1)
        await self._edit(
            name, rng.choice([self._program(MISSING), self._program(rng.choice(specs.FAILING)), too_large])
        )

    async def _change_volume(self, name: str, rng: Random) -> None:
        program = rng.choice([specs.GOOD, CRASHING])
        await self._edit(
            name, self._program(program), lambda spec: specs.with_other_volume(spec, rng, list(self.agents))
        )
        if program == CRASHING:
            await asyncio.sleep(rng.uniform(4.0, 14.0))
            await self._roll_back(name, rng)

    async def _roll_back(self, name: str, _rng: Random) -> None:
        def decide(snapshot: Snapshot, service: Service) -> Plan:
            if service.previous_spec is None:
                return Plan()
            self._trace(f"{name} returns to {_summary(service.previous_spec)}")
            return update_service(snapshot, service.id, service.version, service.spec, rollback=True)

        await self._command(name, decide)

    async def _pause_or_resume(self, name: str, _rng: Random) -> None:
        def decide(snapshot: Snapshot, service: Service) -> Plan:
            state = service.update_status.state
            if state not in PAUSED and not state.is_in_progress:
                return Plan()
            return pause_or_resume_update(snapshot, service.id, 0, resume=state in PAUSED, now=self.clock.now())

        await self._command(name, decide)

    async def _scale(self, name: str, rng: Random) -> None:
        scale = partial(specs.with_other_scale, rng=rng)
        await self._edit(name, scale)
        service = self.store.view.service_by_name(name)
        if service is not None and service.spec.mode.replicated == ReplicatedMode(0):
            await asyncio.sleep(rng.uniform(0.1, 4.0))
            await self._edit(name, scale)

    async def _stop_and_start(self, name: str, rng: Random) -> None:
        await self._command(name, lambda view, service: stop_or_start_service(view, service.id, is_stopped=True))
        await asyncio.sleep(rng.uniform(0.1, 4.0))
        await self._command(name, lambda view, service: stop_or_start_service(view, service.id, is_stopped=False))

    async def _recreate(self, name: str, rng: Random) -> None:
        if (removed := self.store.view.service_by_name(name)) is None:
            return
        await self._command(name, lambda snapshot, service: remove_service(snapshot, service.id))
        await asyncio.sleep(rng.uniform(0.1, 4.0))
        await self._create(self._program(specs.GOOD)(removed.spec))

    def _program(self, program: str) -> Callable[[ServiceSpec], ServiceSpec]:
        return partial(specs.with_program, image=f"{program}:{next(self._tags)}")

    async def _create(self, spec: ServiceSpec) -> None:
        def decide(snapshot: Snapshot) -> Plan:
            exists = snapshot.service_by_name(spec.name) is not None
            return Plan() if exists else create_service(snapshot, spec, new_id=self.entropy.new_id)

        self._trace(f"{spec.name} is created with {_summary(spec)}")
        await self._write(decide)

    async def _edit(self, name: str, *edits: Callable[[ServiceSpec], ServiceSpec]) -> None:
        def decide(snapshot: Snapshot, service: Service) -> Plan:
            spec = service.spec
            for edit in edits:
                spec = edit(spec)
            self._trace(f"{name} gets {_summary(spec)}")
            return update_service(snapshot, service.id, service.version, spec)

        await self._command(name, decide)

    async def _command(self, name: str, decide: Callable[[Snapshot, Service], Plan]) -> None:
        """Change a service, unless it is being re-created."""
        await self._write(lambda view: decide(view, service) if (service := view.service_by_name(name)) else Plan())

    def _containers(self, name: str) -> list[tuple[SimAgent, str]]:
        return [
            (agent, id)
            for agent in self.agents.values()
            for id, held in agent.tasks.items()
            if held.is_running and held.assigned.revision.service_name == name
        ]

    def _node_of(self, name: str, rng: Random) -> SimAgent:
        return rng.choice([agent for agent, _ in self._containers(name)] or list(self.agents.values()))

    # -- peace

    async def _heal(self) -> None:
        """Correct the bad versions. A paused update that could start nothing stays: it must not cause an outage."""
        self._trace("peace")
        snapshot = self.store.view
        for service in snapshot.services():
            template, is_paused = service.spec.task_template, service.update_status.state in PAUSED
            templates = (template_of(snapshot, t) for t in snapshot.tasks_of_service(service.id) if t.is_wanted)
            is_failing = any(specs.fails(t) or (t != template and not specs.works(t)) for t in templates)
            if is_paused and specs.never_starts(template) and self.versions.has_fallback(service) and not is_failing:
                self.report.faults["left_paused"] += 1
            elif is_paused or is_failing or not specs.works(template):
                await self._edit(service.spec.name, self._program(specs.GOOD), partial(specs.with_memory, gib=1))

    def _what_is_wrong(self) -> str:
        running_ids = {id for agent in self.agents.values() for id, held in agent.tasks.items() if held.is_running}
        outcome = Outcome(self.store.view, running_ids, self.disks, self.room, self.versions)
        problems = "; ".join(outcome.problems())
        if not problems:
            for why in outcome.excuses:
                self.verdicts.excuse(why)
        return problems


def _summary(spec: ServiceSpec) -> str:
    container, memory = spec.task_template.container_spec, spec.task_template.resources.reservations.memory_bytes
    replicas = spec.mode.replicated.replicas if spec.mode.replicated else spec.mode.name
    return f"{replicas} x {container.image}, {memory // GIB} GiB, {[mount.source for mount in container.mounts]}"
