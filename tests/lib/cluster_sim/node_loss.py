"""Test the prediction of `pyswarm why --without` against the event: ask, cut the nodes' power, and compare.

The event shares no driver with the prediction. The dispatcher notices the missing heartbeats, the leader's loops react,
and the result is read from the agents' containers and pools. A broken promise fails the seed; pessimism is counted.
There is no Raft here: the leader stops if no majority of the managers is left.
"""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from random import Random

from lib.cluster_sim.agent import AgentTask, SimAgent
from lib.cluster_sim.invariants import InvariantBroken
from lib.cluster_sim.random_cluster import CLUSTER_IMAGE, TARGET, TENANT, random_node, random_services
from lib.cluster_sim.simulation import Broken, Report, Simulation, simulate
from lib.cluster_sim.storage import SimStorage
from lib.managers.features import FEATURES, PARTS, create_service, update_service
from msgspec.structs import replace

from pyswarm.manager.api.access.quotas import check_quotas
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.core.leader.runner import Loop
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.feature import volumes
from pyswarm.manager.features.volumes.loop import VolumeLoop
from pyswarm.manager.features.volumes.reports import VolumeReportsServicer
from pyswarm.manager.store.changes import Create, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.conditions import DISK_FULL, NodeCondition
from pyswarm.proto.model.node_loss import NodeLoss, Outcome
from pyswarm.proto.model.objects import ClusterImage
from pyswarm.proto.model.spec import Mount, ServiceSpec
from pyswarm.proto.model.states import Availability, MountType, Role, TaskState
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume

QUIET_SECONDS = 35
"""The event is over when no container has started or stopped for so long."""

PATIENCE_SECONDS = 400
"""How long a promised service may take. It exceeds the longest delay of an eviction."""

UNAFFECTED = "unaffected"
_PROMISES = (UNAFFECTED, Outcome.KEEPS_SERVING, Outcome.RESTARTS)


def simulate_loss(seed: int) -> Report:
    """Run one seed. An unlisted service may go down only if it also does without the loss. Raises Broken."""
    report = simulate(seed, NodeLossSimulation)
    if report.unlisted_outages and (names := report.unlisted_outages - simulate(seed, _ControlRun).unlisted_outages):
        why = f"{', '.join(sorted(names))}: predicted `{UNAFFECTED}`, but it stays down because of the loss"
        raise Broken(seed, InvariantBroken(why), ())
    return report


class NodeLossSimulation(Simulation):
    def __init__(self, seed: int) -> None:
        self._choices = Random(f"node loss {seed}")
        """Separate from the delays, so that a seed keeps its scenario when the product sends one message more."""
        super().__init__(seed)
        self.checker.is_crowded = True
        self.pools = PoolReports()
        self.features = [volumes(PARTS, self.pools) if each.name == "volumes" else each for each in FEATURES]
        self.storage = SimStorage(self.store, self.agents)
        self._managers = [agent for agent in self.agents.values() if agent.node.role is Role.MANAGER]
        """The first one leads."""
        self._image_holders = tuple(self._choices.sample(sorted(self.agents), self._choices.randint(1, 3)))
        self._is_changing = False
        self._updated: set[str] = set()
        """Services that ran when their update began. They may be between two tasks when the question is asked."""
        self._interrupted: set[str] = set()
        """Services that had no running container at some time after the loss."""

    def predict(self, snapshot: Snapshot, node_ids: Collection[str]) -> NodeLoss:
        return predict_loss(
            snapshot,
            node_ids,
            now=self.clock.now(),
            voters={agent.node_id: agent.is_on for agent in self._managers},
            steps=[feature.simulate for feature in self.features if feature.simulate],
            explainers=[feature.explain_loss for feature in self.features if feature.explain_loss],
        )

    async def _scenario(self) -> None:
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(self.storage.serve(self._volume_reports))
            await self._deploy()
            await self._disturb()
            if self.seed % 2 and not self._is_changing:
                self._remove_unused_host_paths()
            errors = await self._predict_and_lose()
            serving.cancel()
        if errors:
            raise InvariantBroken("; ".join(errors))

    # -- the cluster

    def _new_agents(self) -> Sequence[SimAgent]:
        agents, managers = super()._new_agents(), self._choices.choice([1, 3, 3, 3])
        for number, agent in enumerate(agents):
            agent.node = random_node(self._choices, agent.node_id, Role.MANAGER if number < managers else Role.WORKER)
            agent.features, agent.can_pull = agent.node.description.features, self._has_source
        return agents

    def _has_source(self, image: str) -> bool:
        """A cluster image comes from its holders, or from a node that runs it."""
        containers = (task for agent in self.agents.values() for task in agent.tasks.values() if task.is_running)
        return (
            image != CLUSTER_IMAGE
            or any(self.agents[id].is_on for id in self._image_holders)
            or any(task.assigned.revision.task_template.container_spec.image == image for task in containers)
        )

    def _loops(self) -> Sequence[Loop]:
        return [Loop("volumes", VolumeLoop(self.store, self.writer, self.clock, self.entropy, self.pools).run)]

    def _volume_reports(self) -> VolumeReportsServicer | None:
        if self.edge is None:
            return None
        return VolumeReportsServicer(store=self.store, writer=self.writer, clock=self.clock, pools=self.pools)

    def _services(self) -> list[ServiceSpec]:
        return []  # they need the records that `_deploy` writes

    async def _deploy(self) -> None:
        (name, digest), holders = CLUSTER_IMAGE.split("@"), self._image_holders
        image = ClusterImage(CLUSTER_IMAGE, name=name, digest=digest, keepers=holders, holders=holders, built_on="n1")
        target = BackupTarget(TARGET, url="/backups", key="00" * 32)
        await self.writer.write([Create(TENANT), Create(image), Create(target)])
        for spec in random_services(self._choices, sorted(self.agents)):
            await asyncio.sleep(self._choices.choice([0.2, 0.2, 3.0]))
            await self._write(partial(self._admitted, spec))
        await self._settle(8)

    def _admitted(self, spec: ServiceSpec, snapshot: Snapshot) -> Plan:
        try:
            if service := snapshot.service_by_name(spec.name):
                plan = update_service(snapshot, service.id, service.version, spec)
            else:
                plan = create_service(snapshot, spec, new_id=self.entropy.new_id)
            check_quotas(snapshot, plan.changes)
        except SwarmError as refusal:
            self._trace(f"{spec.name} is refused: {refusal}")
            self.report.faults[type(refusal).__name__] += 1
            return Plan()
        return plan

    async def _disturb(self) -> None:
        """Half of the clusters are degraded, or in the middle of a change, when the question is asked."""
        kind = self._choices.choice(["down", "drained", "draining", "paused", "full", "updating", *["healthy"] * 6])
        agent = self._choices.choice(list(self.agents.values())[1:])
        self.report.faults[kind] += 1
        self._trace(f"before the loss: {kind}, {agent.node_id}")
        match kind:
            case "healthy":
                return
            case "down":
                agent.cut_power()
            case "drained" | "draining":
                await self._set_availability(agent.node_id, Availability.DRAIN)
            case "paused":
                await self._set_availability(agent.node_id, Availability.PAUSE)
            case "full":
                agent.impair(DISK_FULL)
                agent.conditions = (NodeCondition(DISK_FULL),)
            case "updating":
                self._updated = set(self._running())
                for service in list(self.store.view.services())[::2]:
                    task = replace(service.spec.task_template, force_update=1)
                    await self._write(partial(self._admitted, replace(service.spec, task_template=task)))
        self._is_changing = kind in ("draining", "updating")
        await (asyncio.sleep(self._choices.uniform(0, 4)) if self._is_changing else self._settle(20))

    def _remove_unused_host_paths(self) -> None:
        paths = {
            agent: {m.source for task in agent.tasks.values() for m in _mounts(task) if m.type is MountType.BIND}
            for agent in self.agents.values()
        }
        for agent, used in paths.items():
            agent.missing_paths = set().union(*paths.values()) - used

    # -- the event

    async def _predict_and_lose(self) -> list[str]:
        """Return the prediction's errors."""
        snapshot, node_ids = self.store.view, self._choose_nodes()
        prediction = self.predict(snapshot, node_ids)
        predicted = dict.fromkeys((*self._running(), *self._updated), UNAFFECTED)
        predicted |= {s.name: s.outcome for s in prediction.services}
        errors = list(self._data_errors(prediction))
        await self._lose(node_ids)
        await self._settle(QUIET_SECONDS)
        if any(outcome in _PROMISES and self._event(name) is Outcome.STAYS_DOWN for name, outcome in predicted.items()):
            await self._settle(PATIENCE_SECONDS)
        self._trace(str(prediction))
        if prediction.quorum.holds != self._has_quorum():
            errors.append(f"wrong quorum: {prediction.quorum}")
        for name, outcome in sorted(predicted.items()):
            event = self._event(name)
            self.report.predictions[f"{outcome} -> {event}"] += 1
            if outcome == UNAFFECTED and event is Outcome.STAYS_DOWN:
                self.report.unlisted_outages.add(name)
            elif self._is_broken_promise(outcome, event):
                errors.append(f"{name} without {', '.join(node_ids)}: predicted `{outcome}`, but it {event}")
        return errors

    def _is_broken_promise(self, outcome: str, event: Outcome) -> bool:
        """An update or a drain interrupts services by itself."""
        if event is Outcome.RESTARTS and not self._is_changing:
            return outcome in (UNAFFECTED, Outcome.KEEPS_SERVING)
        return event is Outcome.STAYS_DOWN and outcome in _PROMISES

    def _choose_nodes(self) -> list[str]:
        """Prefer busy nodes, and losses that leave a quorum."""
        has_one_manager = len(self._managers) == 1
        agents = [agent for agent in self.agents.values() if agent.is_on]
        if has_one_manager and self._choices.random() < 0.7:
            agents.remove(self._managers[0])
        weights = [0.5 + sum(task.is_running for task in agent.tasks.values()) for agent in agents]
        count = self._choices.choice([*[1] * 7, 2, 2, 4])
        return sorted({agent.node_id for agent in self._choices.choices(agents, weights, k=count)})

    async def _lose(self, node_ids: Sequence[str]) -> None:
        self._trace(f"{', '.join(node_ids)} lose power")
        for id in node_ids:
            self.agents[id].cut_power()
        self._interrupted = self._down()
        if not self._has_quorum():
            self.report.faults["quorum"] += 1
            self.consensus.lose_leadership()
            await self._stop_leading()
        elif not self._managers[0].is_on:
            self.report.faults["leader"] += 1
            await self._leader_change()

    def _has_quorum(self) -> bool:
        return 2 * sum(agent.is_on for agent in self._managers) > len(self._managers)

    async def _settle(self, quiet_seconds: float) -> None:
        began = changed_at = self.clock.now()
        running = self._running()
        while self.clock.now() < changed_at + quiet_seconds:
            await asyncio.sleep(0.5)
            if (current := self._running()) != running:
                running, changed_at = current, self.clock.now()
                self._interrupted |= self._down()
            if changed_at > began + 2 * PATIENCE_SECONDS:
                raise InvariantBroken("containers keep starting and stopping")

    def _running(self) -> dict[str, set[str]]:
        """Return the ids of the tasks with healthy containers, by service name."""
        running: dict[str, set[str]] = {}
        for agent in self.agents.values():
            blocked = self.storage.blocked_volumes(agent.node_id) if not self._has_quorum() else set()
            for id, task in agent.tasks.items():
                if (
                    task.is_running
                    and task.status is TaskState.RUNNING
                    and not (blocked and blocked & _volume_names(task))
                ):
                    running.setdefault(task.assigned.revision.service_name, set()).add(id)
        return running

    def _down(self) -> set[str]:
        return {service.spec.name for service in self.store.view.services()} - self._running().keys()

    def _event(self, name: str) -> Outcome:
        if name in self._down():
            return Outcome.STAYS_DOWN
        return Outcome.RESTARTS if name in self._interrupted else Outcome.KEEPS_SERVING

    def _data_errors(self, prediction: NodeLoss) -> Iterator[str]:
        """Compare the volumes of the containers on the lost nodes with what the other machines hold."""
        others = {id for id, agent in self.agents.items() if agent.is_on}.difference(prediction.node_ids)
        records = {volume.name: volume for volume in self.store.view.all(ManagedVolume)}
        tasks = (task for id in prediction.node_ids for task in self.agents[id].tasks.values() if task.is_running)
        for name in sorted({name for task in tasks for name in _volume_names(task)}):
            items = [item for item in prediction.data if item.name == name]
            predicted = "lost" if any(item.is_lost for item in items) else "has a copy" if items else "not listed"
            has_copy = name in records and self.storage.has_copy(records[name], others)
            self.report.predictions[f"volume: {predicted} -> {'has a copy' if has_copy else 'lost'}"] += 1
            if not items or (predicted != "lost" and not has_copy):
                yield f"volume {name}: predicted `{predicted}`, and it {'has a copy' if has_copy else 'is lost'}"


class _ControlRun(NodeLossSimulation):
    async def _predict_and_lose(self) -> list[str]:
        await self._settle(PATIENCE_SECONDS)
        self.report.unlisted_outages = self._down()
        return []


def _mounts(task: AgentTask) -> Sequence[Mount]:
    return task.assigned.revision.task_template.container_spec.mounts


def _volume_names(task: AgentTask) -> set[str]:
    """Return the volumes whose data is on the task's node."""
    return {
        mount.source.replace("{{.Task.Slot}}", str(task.assigned.task.slot))
        for mount in _mounts(task)
        if mount.type is MountType.VOLUME and (mount.volume is None or mount.volume.driver == "cluster")
    }
