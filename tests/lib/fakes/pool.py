"""A node's pool and volume jobs in memory. The content of a copy or a snapshot is a list of writes."""

from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from pyswarm.proto.v1.volume_jobs_pb2 import JobVolume, PoolReport, VolumeJob, VolumeJobResult

Writes = list[int]

CAPACITY_BYTES = 2**40


class JobFailed(Exception):
    pass


@dataclass
class Replica:
    epoch: int
    requested_at: float
    writes: Writes


@dataclass
class FakeVolume:
    active: str = ""
    epoch: int = 0
    is_sealed: bool = False
    limit_bytes: int = 0
    copies: dict[str, Writes] = field(default_factory=dict)
    snapshots: dict[str, Writes] = field(default_factory=dict)
    finals: dict[str, Writes] = field(default_factory=dict)
    replica: Replica | None = None
    name: str = ""


@dataclass
class FakePool:
    """`connect` returns the pool that serves a job, or raises JobFailed. All nodes share `repositories`."""

    connect: Callable[[VolumeJob], "FakePool"]
    repositories: dict[str, list[Writes]]
    volumes: defaultdict[str, FakeVolume] = field(default_factory=lambda: defaultdict(FakeVolume))
    local: dict[str, Writes] = field(default_factory=dict)
    round_seconds: float = 0.1
    error: str = ""
    used_bytes: int = 0
    reserved_bytes: int = 0

    def report(self, now: float) -> PoolReport:
        report = PoolReport(capacity_bytes=CAPACITY_BYTES, used_bytes=self.used_bytes, error=self.error)
        report.available_bytes = max(0, CAPACITY_BYTES - self.used_bytes - self.reserved_bytes)
        for id, volume in self.volumes.items():
            entry = report.volumes.add(
                volume_id=id,
                name=volume.name,
                active_copy_id=volume.active,
                epoch=volume.epoch,
                is_sealed=volume.is_sealed,
                copy_ids=list(volume.copies),
                snapshot_ids=list(volume.snapshots),
                used_bytes=len(volume.copies.get(volume.active, ())) * 2**20,
            )
            if volume.replica:
                entry.standby_epoch, entry.standby_age_seconds = volume.replica.epoch, now - volume.replica.requested_at
        return report

    def run(self, job: VolumeJob, now: float) -> VolumeJobResult:
        result = VolumeJobResult(job_id=job.id, pause_seconds=self.round_seconds)
        try:
            if job.peer_node_id:
                self._pull(job, now)
            for entry in job.volumes:
                volume = self.volumes[entry.pool.volume_id]
                volume.name = entry.name
                self._build(job, entry, volume)
                self._switch(job, entry, volume)
                outcome = result.volumes.add(name=entry.name, has_replaced=entry.copy_id in volume.copies)
                for number in range(len(self.repositories.get(entry.repository, ()))):
                    outcome.backups.add(id=f"{number:08}", created_at=number)
                    outcome.backup_id = entry.backup_id or f"{number:08}"
        except (JobFailed, KeyError) as error:
            result.error = repr(error)
        return result

    def _pull(self, job: VolumeJob, now: float) -> None:
        """A round counts for all volumes of the job or for none."""
        peer, pulled = self.connect(job), []
        for entry in job.volumes:
            source = peer.volumes[entry.pool.volume_id]
            _require(source.epoch == entry.pool.epoch, "the peer has another epoch")
            replica = self.volumes[entry.pool.volume_id].replica
            _require(replica is None or replica.epoch <= entry.pool.epoch, "the replica is newer")
            is_final = job.action == VolumeJob.RECEIVE
            _require(source.is_sealed or not is_final, "not sealed")
            pulled.append(
                (entry, source, source.finals[job.operation_id] if is_final else source.copies[source.active])
            )
        for entry, source, writes in pulled:
            volume = self.volumes[entry.pool.volume_id]
            volume.replica = Replica(source.epoch, now, list(writes))
            volume.snapshots |= {id: data for id, data in source.snapshots.items() if id in entry.pool.snapshot_ids}

    def _build(self, job: VolumeJob, entry: JobVolume, volume: FakeVolume) -> None:
        match job.action:
            case VolumeJob.CREATE:
                others = (each for each in self.volumes.values() if each is not volume and each.active)
                _require(all(each.name != entry.name for each in others), "the node has an earlier volume")
                _require(entry.name in self.local or not entry.pool.is_conversion, "the local volume is missing")
                volume.copies.setdefault(entry.copy_id, list(self.local.get(entry.name, ())))
            case VolumeJob.RECEIVE | VolumeJob.PROMOTE:
                if volume.replica is None or volume.replica.epoch > entry.pool.epoch:
                    raise JobFailed("no complete snapshot")
                volume.copies.setdefault(entry.copy_id, list(volume.replica.writes))
            case VolumeJob.FETCH if entry.repository:
                backup = self.repositories[entry.repository][int(entry.backup_id or -1)]
                volume.copies.setdefault(entry.copy_id, list(backup))
            case VolumeJob.FETCH:
                owner = self.volumes[entry.pool.source_volume_id or entry.pool.volume_id]
                volume.copies.setdefault(entry.copy_id, list((owner.copies | owner.snapshots)[entry.source_copy_id]))
            case VolumeJob.SNAPSHOT if entry.copy_id not in volume.snapshots:
                _require(volume.epoch <= entry.pool.epoch, "outdated epoch")
                volume.snapshots[entry.copy_id] = list(volume.copies[volume.active])
            case VolumeJob.BACKUP:
                writes = list(volume.copies[volume.active])
                self.repositories.setdefault(entry.repository, []).append(writes)

    def _switch(self, job: VolumeJob, entry: JobVolume, volume: FakeVolume) -> None:
        is_current = (volume.active, volume.epoch) == (entry.copy_id, entry.pool.epoch)
        match job.action:
            case VolumeJob.SEAL:
                _require(is_current, "outdated epoch")
                volume.is_sealed = True
                volume.finals[job.operation_id] = list(volume.copies[volume.active])
            case VolumeJob.ACTIVATE if not is_current:
                _require(entry.pool.epoch > volume.epoch and entry.copy_id in volume.copies, "outdated or missing")
                volume.active, volume.epoch, volume.is_sealed = entry.copy_id, entry.pool.epoch, False
                volume.limit_bytes, volume.replica = entry.pool.limit_bytes, None
            case VolumeJob.CONFIGURE:
                _require(bool(volume.active) and volume.epoch <= entry.pool.epoch, "inactive or outdated")
                volume.limit_bytes = entry.pool.limit_bytes
            case VolumeJob.RETIRE if volume.active == entry.copy_id:
                volume.active, volume.is_sealed = "", False
            case VolumeJob.DISCARD:
                _require(volume.active != entry.copy_id, "the copy is active")
                volume.copies.pop(entry.copy_id, None)
                volume.snapshots.pop(entry.copy_id, None)
            case VolumeJob.DROP_REPLICA:
                volume.replica, volume.snapshots = None, volume.snapshots if volume.active else {}
            case VolumeJob.DESTROY:
                del self.volumes[entry.pool.volume_id]


def _require(condition: bool, error: str) -> None:
    if not condition:
        raise JobFailed(error)
