"""A `ReleaseWorld` whose nodes have disks: it runs the leader's decisions about volumes and restore points.

A volume's data is a tuple of writes. A task writes its image once it starts, so the data shows what has run on it.
"""

from collections.abc import Callable
from typing import Any

from lib.managers.features import FEATURES
from lib.worlds.release_world import ReleaseWorld
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import RESTORE_POINTS, VOLUME_JOBS
from pyswarm.manager.core.releases.data_rollback import draft_data_rollback
from pyswarm.manager.core.releases.submission import Author, submit
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.core.scheduler.mounts.holds import volumes_on_node
from pyswarm.manager.features.restore_points.decisions import due_decisions
from pyswarm.manager.features.restore_points.expiry import expire_points
from pyswarm.manager.features.volumes.jobs import jobs_on
from pyswarm.manager.features.volumes.results import apply_result
from pyswarm.manager.features.volumes.transitions import advance, clean_up_volume, unfinished_operations
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.objects import Listeners, Task
from pyswarm.proto.model.states import TaskState
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1.volume_jobs_pb2 import JobVolumeResult, VolumeJob, VolumeJobResult

Writes = tuple[str, ...]


class PointWorld(ReleaseWorld):
    def __init__(self) -> None:
        super().__init__()
        self.data: dict[str, Writes] = {}
        self.copies: dict[str, Writes] = {}
        self.failing: set[int] = set()
        """The actions that fail."""
        self.hung: set[int] = set()
        """The actions that never end."""
        self.workers: set[str] = set()
        """Images that never listen."""
        self.reached_unseen: set[str] = set()
        """Those of them that accept a connection between two polls of their listeners."""
        self.unstartable: set[str] = set()
        """Images whose tasks fail before their container is started."""
        self.unreported: set[str] = set()
        """Images whose containers run while their tasks are still READY in the store."""
        self.sync_seconds = 0.0
        """How long the copy between two versions takes to reach the disk. The new version runs meanwhile."""
        self.before_work: Callable[[], None] = lambda: None
        """Called before each step of the nodes and the leader."""
        self.before_decisions: Callable[[], None] = lambda: None
        """Called after the nodes' results are recorded, where another loop of the leader may come first."""
        self._last_writers: dict[str, str] = {}
        self._offers: dict[str, Writes] = {}
        self._results: dict[str, VolumeJobResult] = {}
        self._synced_at: dict[str, float] = {}
        self._started_ids: set[str] = set()
        for node in list(self.snapshot.nodes()):
            self.describe(node.id, features=(*node.description.features, VOLUME_JOBS, RESTORE_POINTS))
        self.after_round.append(lambda _: self._work())

    def describe(self, node_id: str, **fields: Any) -> None:
        node = self.snapshot.node(node_id)
        assert node is not None
        self.apply([Update(replace(node, description=replace(node.description, **fields)))])

    def write(self, volume: str, value: str) -> None:
        self.data[volume] = (*self.data.get(volume, ()), value)

    def submit_data_rollback(self, to: int = 0) -> None:
        context = Context(self.snapshot, now=self.clock.now(), new_id=self.new_id, hooks=FEATURES)
        self.apply(submit(context, draft_data_rollback(context, "shop", to), Author("root")).plan.changes)

    def elect(self) -> None:
        """A new leader has only the store, and the nodes repeat the jobs whose results it has not recorded."""
        self._stopwatches = {}
        self._results.clear()

    def run_for(self, seconds: float) -> None:
        self._work()
        super().run_for(seconds)

    def _work(self) -> None:
        self.before_work()
        now = self.clock.now()
        for node in self.snapshot.nodes():
            for job in jobs_on(self.snapshot, node.id) if node.id not in self.dead else ():
                if job.id in self._results:
                    self._report_result(node.id, job)
                elif not (job.action == VolumeJob.POINT and job.former_task_ids):
                    self._run(job)

        for operation in unfinished_operations(self.snapshot):
            self.apply(advance(self.snapshot, operation.id, leading_since=0.0, now=now).changes)
        self.before_decisions()
        for decision in list(due_decisions(self.snapshot, self.new_id)):
            self.apply(decision.decide(self.snapshot, now=now).changes)
        self.apply(expire_points(self.snapshot, now=now).changes)
        for volume in list(self.snapshot.all(ManagedVolume)):
            self.apply(clean_up_volume(self.snapshot, volume.id, now=now).changes)

    def _report_result(self, node_id: str, job: VolumeJob) -> None:
        now = self.clock.now()
        if job.id in self._results and now >= self._synced_at.get(job.id, 0.0):
            self.apply(apply_result(self.snapshot, node_id, self._results[job.id], now=now).changes)

    def _run(self, job: VolumeJob) -> None:
        awaits_sender = job.action == VolumeJob.RECEIVE and job.volumes[0].name not in self._offers
        if job.action in self.hung or awaits_sender:
            return
        result = self._results[job.id] = VolumeJobResult(job_id=job.id)
        if job.action in self.failing:
            result.error = "no space left on device"
            return
        if job.skips_unchanged and all(self.data[v.name] == self.copies[v.source_copy_id] for v in job.volumes):
            result.is_unchanged = True
            return

        for volume in job.volumes:
            if job.action == VolumeJob.POINT:
                self.copies[volume.copy_id] = self.data[volume.name]
            elif job.action == VolumeJob.FETCH:
                self.copies[volume.copy_id] = self.copies[volume.source_copy_id]
            elif job.action == VolumeJob.SERVE:
                source_id = volume.source_copy_id
                self._offers[volume.name] = self.copies[source_id] if source_id else self.data[volume.name]
            elif job.action == VolumeJob.RECEIVE:
                self.copies[volume.copy_id] = self._offers.pop(volume.name)
            elif job.action == VolumeJob.DISCARD:
                self.copies.pop(volume.copy_id, None)
            elif job.action == VolumeJob.ACTIVATE and volume.copy_id in self.copies:
                self.copies[volume.replaced_copy_id] = self.data[volume.name]
                self.data[volume.name] = self.copies.pop(volume.copy_id)
            result.volumes.append(
                JobVolumeResult(name=volume.name, has_replaced=volume.replaced_copy_id in self.copies)
            )

    def _agent_step(self, task: Task) -> bool:
        revision = self.snapshot.revision_of(task)
        assert revision is not None
        is_due = task.state is TaskState.READY and TaskState.RUNNING <= task.desired_state <= TaskState.COMPLETE
        if is_due and task.id not in self._started_ids:
            if self._image(task) in self.unstartable:
                return self._report(task, TaskState.FAILED, "its port is in use")
            self._started_ids.add(task.id)
            for name in volumes_on_node(revision, task.slot, None):
                self._end_guards(task, name)
                self.write(name, self._image(task))
                self._last_writers[name] = task.id
        if task.id in self._started_ids and self._image(task) in self.unreported:
            return False
        return super()._agent_step(task)

    def _end_guards(self, task: Task, name: str) -> None:
        for job in jobs_on(self.snapshot, task.node_id):
            is_guard = job.action == VolumeJob.POINT and self._last_writers.get(name) in job.former_task_ids
            if is_guard and job.id not in self._results and any(volume.name == name for volume in job.volumes):
                self._run(job)
                self._synced_at[job.id] = self.clock.now() + self.sync_seconds
                self._report_result(task.node_id, job)

    def _report(self, task: Task, state: TaskState, err: str = "") -> bool:
        has_served = task.status.has_served
        super()._report(task, state, err)
        reported = self.snapshot.task(task.id)
        assert reported is not None
        listens = state is TaskState.RUNNING and self._image(task) not in self.workers and not task.job_iteration
        status = replace(
            reported.status, listeners=Listeners((80,)) if listens else None, has_served=has_served or listens
        )
        status = replace(status, was_started=state.is_terminal and task.id in self._started_ids)
        is_unreached = state.is_terminal and not has_served and self._image(task) not in self.reached_unseen
        return self.apply([Update(replace(reported, status=replace(status, was_unreached=is_unreached)))])
