"""A leader migrates the store before its loops run, and any later leader continues where it stopped."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count

import pytest
from lib.managers.released_backups import RELEASES, read_backup
from lib.managers.strict_failures import StrictFailureLog
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster, a_node
from lib.util.entropy import SeededEntropy
from lib.util.timeouts import eventually
from msgspec.structs import replace

from pyswarm.manager.migrations import leader
from pyswarm.manager.migrations.leader import Migrator
from pyswarm.manager.migrations.previous_format import FORMAT_7
from pyswarm.manager.raft.port import Member
from pyswarm.manager.store import writer
from pyswarm.manager.store.apply import EMPTY, State
from pyswarm.manager.store.formats import FORMAT, PREVIOUS_FORMAT
from pyswarm.manager.store.kinds import KINDS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.snapshot_codec import encode_state_chunks
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import FailedPrecondition, Unreachable
from pyswarm.proto.model.objects import Cluster, VolumeHome
from pyswarm.proto.v1.raft_pb2 import RaftPingResponse

MEMBERS = tuple(Member(f"r{n}", f"m{n}", f"m{n}:3379", f"m{n}:3377") for n in (1, 2, 3))


class Managers(SingleNodeConsensus):
    """One store for three managers, which answer pings as `answers` says. Its leader can hang after some writes."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.store = Store(conversion=FORMAT_7)
        self.store.restore(snapshot.version, encode_state_chunks(State(snapshot, EMPTY.writers)))
        super().__init__(self.store)
        self._index = snapshot.version
        self.answers = {each.api_addr: RaftPingResponse(node_id=each.node_id, format=FORMAT) for each in MEMBERS}
        self.pings = 0
        self.writes_left = -1
        self.has_hung = False
        self.led_in: list[Cluster] = []
        """The cluster's record at each start of the leader's loops."""
        self._seeds = count()

    def members(self) -> tuple[Member, ...]:
        return MEMBERS

    async def propose(self, payload: bytes, *, timeout_seconds: float = 10.0) -> tuple[int, bytes]:
        if self.writes_left == 0:
            self.has_hung = True
            await asyncio.Event().wait()
        self.writes_left -= 1
        return await super().propose(payload, timeout_seconds=timeout_seconds)

    @property
    def is_migrated(self) -> bool:
        return bool(self.led_in) and self.led_in[-1].format == FORMAT

    def new_migrator(self) -> Migrator:
        clock = FakeClock()
        return Migrator(
            store=self.store,
            writer=Writer(self, self.store, clock=clock, entropy=SeededEntropy(next(self._seeds))),
            consensus=self,
            clock=clock,
            failure_log=StrictFailureLog(),
            ping=self._ping,
        )

    @asynccontextmanager
    async def new_leader(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            leading = group.create_task(self.new_migrator().lead_when_migrated(self.lead))
            yield
            leading.cancel()

    async def lead(self) -> None:
        assert self.store.view.cluster is not None
        self.led_in.append(self.store.view.cluster)
        await asyncio.Event().wait()

    async def _ping(self, address: str) -> RaftPingResponse:
        self.pings += 1
        if address not in self.answers:
            raise Unreachable(address)
        return self.answers[address]


@pytest.fixture(autouse=True)
def short_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader, "POLL_SECONDS", 0.001)


def content_of(snapshot: Snapshot) -> list[object]:
    """Leave out the versions, and the ticket key, which is random."""
    objects = (replace(each, version=0) for kind in KINDS for each in snapshot.all(kind.record))
    return [
        replace(each, root_ca=replace(each.root_ca, ticket_key_pem="")) if isinstance(each, Cluster) else each
        for each in objects
    ]


async def migrate(managers: Managers) -> None:
    async with managers.new_leader():
        await eventually(lambda: managers.is_migrated)


@pytest.mark.long
@pytest.mark.parametrize("commit", RELEASES)
async def test_the_result_is_the_same_if_every_leader_dies_after_writing_one_object(
    commit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = read_backup(commit)[0].view
    await migrate(undisturbed := Managers(released))

    monkeypatch.setattr(writer, "CHANGES_PER_PART", 1)
    managers = Managers(released)
    while not managers.is_migrated:
        managers.writes_left, managers.has_hung = 1, False
        async with managers.new_leader():
            await eventually(lambda: managers.has_hung or managers.is_migrated)

    assert content_of(managers.store.view) == content_of(undisturbed.store.view)
    assert all(cluster.has_data_locations and not cluster.is_migrating for cluster in managers.led_in)


@pytest.mark.parametrize(
    "third",
    [None, RaftPingResponse(node_id="m3", format=PREVIOUS_FORMAT), RaftPingResponse(node_id="m1", format=FORMAT)],
    ids=["is down", "has the previous release", "has lost its address to an upgraded one"],
)
async def test_a_manager_delays_the_new_format_but_not_the_leaders_work(third: RaftPingResponse | None) -> None:
    homes = [VolumeHome(f"db{n}.1", node_id="n1", volumes=(f"pg{n}",)) for n in range(450)]
    managers = Managers(Snapshot.of(replace(a_cluster(), format=2, has_data_locations=False), a_node("n1"), *homes))
    upgraded = managers.answers.pop("m3:3377")
    managers.answers |= {"m3:3377": third} if third else {}

    async with managers.new_leader():
        await eventually(lambda: managers.pings > 3 * len(MEMBERS))
        assert [(each.format, bool(each.root_ca.ticket_key_pem)) for each in managers.led_in] == [(7, True)]
        assert (managers.store.view.count("location"), managers.store.view.count("home")) == (450, 0)

        managers.answers["m3:3377"] = upgraded
        await eventually(lambda: managers.is_migrated)


@pytest.mark.parametrize("is_leader", [True, False])
async def test_a_manager_stops_before_it_writes_if_another_is_older_than_the_previous_release(is_leader: bool) -> None:
    managers = Managers(Snapshot.of(replace(a_cluster(), format=6), version=1))
    managers.answers["m3:3377"] = RaftPingResponse(node_id="m3", format=6)
    migrator = managers.new_migrator()

    with pytest.raises(FailedPrecondition, match="the manager at m3:3377 is too old for a rolling upgrade") as refusal:
        await (migrator.lead_when_migrated(managers.lead) if is_leader else migrator.stop_beside_old_managers())
    assert "stop pyswarmd on all managers" in refusal.value.remedy
    assert (managers.store.view.version, managers.led_in) == (1, [])
