"""The jobs that convert, promote, retire and delete devices: real files and btrfs, with the labs' fake DRBD."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from lib.fakes.drbd_client import FakeDrbd, call
from lib.fakes.drbd_server import drbd_server
from lib.specs.builders import FakeClock
from lib.util.timeouts import TIMEOUT_SECONDS
from lib.volumes.pool import job_volume, open_pool, pool_job

from pyswarm.agent_runtime.container.inventory import Inventory
from pyswarm.agent_runtime.container.locks import ContainerLocks
from pyswarm.agent_runtime.pool.devices import device as device_module
from pyswarm.agent_runtime.pool.devices.device import Device
from pyswarm.agent_runtime.pool.pool import Pool
from pyswarm.agent_runtime.volume.servicer import VolumeDataService
from pyswarm.agent_runtime.volume.volumes import Volumes
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.v1 import volume_jobs_pb2 as pb
from pyswarm.proto.v1.volume_jobs_pb2 import DeviceOrder
from pyswarm.proto.v1.volume_jobs_pb2 import VolumeJob as Job

pytestmark = [pytest.mark.kernel, pytest.mark.long]

SIZE_BYTES = 192 << 20
ADDRESSES = ("10.0.0.1", "10.0.0.2")


def in_device(device_id: str = "d1", **fields: Any) -> pb.JobVolume:
    return job_volume(device_id=device_id, limit_bytes=SIZE_BYTES, **fields)


class Node:
    """A runtime's servicer without containers. The volume `data` is in the device `d1`."""

    def __init__(self, directory: Path, pool: Pool, local: Volumes) -> None:
        self.host, self.pool = directory.name, pool
        inventory = Inventory(FakeClock())
        parts: Any = SimpleNamespace(
            pool_mounts=SimpleNamespace(pool=pool, has_pool=lambda: True),
            paths=SimpleNamespace(runtime=directory),
            host=SimpleNamespace(pool_links=directory / "links"),
            volumes=local,
            inventory=inventory,
            preparer=SimpleNamespace(cgroups=None, state=None),
            locks=ContainerLocks(inventory, pool.tasks),
            launcher=None,
            cgroups=None,
        )
        self.service = VolumeDataService(parts, directory / "cache")
        self._granted_token = b""

    async def run(self, action: Any, volume: pb.JobVolume) -> None:
        await self.service.RunVolumeJob(pool_job(action, volume), None)

    async def follow(self, role: Any, *, device_id: str = "d1", **fields: Any) -> None:
        """Call the runtime once, as the agent does. The managers grant every request."""
        own, peer = ADDRESSES if role == DeviceOrder.PRIMARY else ADDRESSES[::-1]
        job = pool_job(Job.SYNC, in_device(device_id, **fields))
        job.order.CopyFrom(DeviceOrder(role=role, own_address=own, peer_address=peer))
        job.order.device.id, job.order.device.number, job.order.device.size_bytes = device_id, 1, SIZE_BYTES
        request = pb.ReconcileDeviceRequest(job=job, granted_token=self._granted_token)
        self._granted_token = (await self.service.ReconcileDevice(request, None)).token

    async def serve(self, volume: pb.JobVolume) -> Path:
        """Become the primary, activate the copy and return it."""
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while not self.device(volume.pool.device_id).is_serving():
                order = {"device_id": volume.pool.device_id, "copy_id": volume.copy_id, "epoch": volume.pool.epoch}
                await self.follow(DeviceOrder.PRIMARY, **order)
        await self.run(Job.ACTIVATE, volume)
        return (await self.pool.volume(volume)).active_copy()

    def device(self, device_id: str = "d1") -> Device:
        return self.pool.devices.get(device_id)

    def device_ids(self) -> list[str]:
        return sorted(path.name for path in self.pool.devices.root.glob("*"))

    async def report(self) -> pb.PoolVolumeReport:
        (entry,) = (await self.service.InspectPool(pb.InspectPoolRequest(), None)).volumes
        return entry

    async def rows_of(self, copy_id: str) -> str:
        """Read a retained copy as a restore does: through a new copy in the pool."""
        volume = job_volume(copy_id="restored", source_copy_id=copy_id)
        await self.run(Job.FETCH, volume)
        return ((await self.pool.volume(volume)).copy("restored") / "rows").read_text()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("drbd")
    with drbd_server(directory, notice_seconds=0.1):
        yield directory


@pytest.fixture
async def nodes(server: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[list[Node]]:
    def drbd(directory: Path, name: str, minor: int) -> FakeDrbd:
        return FakeDrbd(directory, name, minor, server=server, host=directory.parent.name)

    async def remove_devices(node: Node) -> None:
        await node.service.stop_devices()
        for device in node.pool.devices.all():
            device.erase()

    monkeypatch.setattr(device_module, "Drbd", drbd)
    async with AsyncExitStack() as stack:
        nodes = []
        for _ in range(2):
            directory = tmp_path / secrets.token_hex(4)  # the server knows a host by this name
            opened = await stack.enter_async_context(open_pool(directory))
            nodes.append(Node(directory, opened.pool, opened.local))
            stack.push_async_callback(remove_devices, nodes[-1])
        yield nodes


@pytest.fixture
async def primary(nodes: list[Node]) -> Node:
    await nodes[0].run(Job.CREATE, in_device())
    (await nodes[0].serve(in_device()) / "rows").write_text("acknowledged")
    return nodes[0]


@pytest.fixture
async def empty_standby(nodes: list[Node]) -> Node:
    """It has never reached its primary."""
    await nodes[1].follow(DeviceOrder.STANDBY)
    await _until(lambda: nodes[1].device().drbd().state() is not None, standby=nodes[1])
    return nodes[1]


@pytest.fixture
async def standby(primary: Node, empty_standby: Node) -> Node:
    """It has all writes of its primary, which has shut down."""
    drbd = empty_standby.device().drbd()
    await _until(lambda: (state := drbd.state()) is not None and state.is_in_sync, empty_standby, primary)
    await primary.service.stop_devices()
    return empty_standby


async def _until(condition: Callable[[], bool], standby: Node, primary: Node | None = None) -> None:
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not condition():
            await standby.follow(DeviceOrder.STANDBY)
            if primary is not None:
                await primary.follow(DeviceOrder.PRIMARY)


async def test_a_forced_failover_has_the_standbys_data_and_can_be_repeated(standby: Node) -> None:
    promoted = in_device("d2", copy_id="c2", epoch=2, source_device_id="d1")
    for _ in range(2):
        with pytest.raises(Unavailable, match="not writable"):  # until the agent has set up the new device
            await standby.run(Job.ACTIVATE, promoted)
    assert (await standby.serve(promoted) / "rows").read_text() == "acknowledged"
    report = await standby.report()
    assert (report.device.id, report.active_copy_id, report.epoch, report.copy_ids) == ("d2", "c2", 2, ["c2"])
    assert standby.device_ids() == ["d2"]


async def test_an_incomplete_standby_is_neither_promoted_nor_retained(empty_standby: Node) -> None:
    with pytest.raises(FailedPrecondition, match="no complete copy"):
        await empty_standby.run(Job.ACTIVATE, in_device("d2", copy_id="c2", epoch=2, source_device_id="d1"))
    assert (empty_standby.device_ids(), empty_standby.device().is_local()) == (["d1"], False)
    await empty_standby.run(Job.RETIRE, in_device("d2"))
    assert empty_standby.device_ids() == []


async def test_a_complete_standby_is_retained_when_its_copy_is_retired(standby: Node) -> None:
    await standby.service.stop_devices()
    await standby.run(Job.RETIRE, in_device("d2"))
    await standby.run(Job.DROP_REPLICA, job_volume())
    assert await standby.rows_of("c1") == "acknowledged"


async def test_a_standby_can_be_retained_under_its_own_id_until_that_is_discarded(standby: Node) -> None:
    for _ in range(2):
        await standby.run(Job.RETIRE, in_device("d2", copy_id="7d1"))
    assert ((await standby.report()).copy_ids, await standby.rows_of("7d1")) == (["7d1"], "acknowledged")
    await standby.run(Job.DISCARD, job_volume(copy_id="7d1"))
    assert standby.device_ids() == []


async def test_an_incomplete_standby_is_not_retained_under_its_own_id(empty_standby: Node) -> None:
    await empty_standby.run(Job.RETIRE, in_device("d2", copy_id="7d1"))
    assert empty_standby.device_ids() == []


async def test_a_standby_is_deleted_only_by_the_jobs_that_name_it(empty_standby: Node) -> None:
    await empty_standby.run(Job.DESTROY, job_volume("other"))
    await empty_standby.run(Job.DROP_REPLICA, in_device())  # for the snapshots in the current standby's pool
    await empty_standby.run(Job.DISCARD, job_volume(copy_id="snapshot"))
    await empty_standby.run(Job.RETIRE, in_device())
    assert empty_standby.device_ids() == ["d1"]
    await empty_standby.run(Job.DROP_REPLICA, job_volume())
    assert empty_standby.device_ids() == []


async def test_a_primary_is_deleted_only_with_its_volume(primary: Node) -> None:
    await primary.run(Job.DROP_REPLICA, job_volume())
    await primary.run(Job.DISCARD, job_volume(copy_id="d1"))
    await primary.run(Job.RETIRE, in_device("d2", copy_id="other"))
    with pytest.raises(FailedPrecondition, match="is the active copy"):
        await primary.run(Job.DISCARD, in_device())
    assert primary.device().is_serving()
    assert (primary.device().directory.active_copy() / "rows").read_text() == "acknowledged"

    await primary.service.stop_devices()
    with pytest.raises(Unavailable):  # success would make the managers forget a snapshot that still exists
        await primary.run(Job.DISCARD, in_device(copy_id="snapshot"))
    report = await primary.report()
    assert (report.is_incomplete, report.active_copy_id, report.copy_ids) == (True, "c1", ["c1"])
    await primary.run(Job.DESTROY, in_device())
    assert primary.device_ids() == []


async def test_a_device_that_was_converted_stays_until_its_last_copy_is_discarded(primary: Node) -> None:
    await primary.run(Job.SNAPSHOT, in_device(copy_id="s1"))
    in_pool = job_volume(copy_id="c2", epoch=2, source_copy_id="c1")
    await primary.run(Job.CREATE, in_pool)
    await primary.run(Job.ACTIVATE, in_pool)
    assert await primary.pool.devices.serving("data") is None
    await primary.run(Job.RETIRE, job_volume())
    assert ((await primary.pool.volume(in_pool)).active_copy() / "rows").read_text() == "acknowledged"
    assert sorted((await primary.report()).copy_ids) == ["c1", "c2", "s1"]

    await primary.run(Job.DISCARD, job_volume())
    assert await primary.rows_of("s1") == "acknowledged"
    await primary.run(Job.DISCARD, job_volume(copy_id="s1"))
    assert primary.device_ids() == []


async def test_a_standby_that_could_not_be_created_does_not_pass_for_a_retained_copy(
    nodes: list[Node], server: Path
) -> None:
    node = nodes[1]
    call(server, "fail_disk", host=node.host)
    await node.follow(DeviceOrder.STANDBY)
    await node.service.stop_devices()
    await node.run(Job.DROP_REPLICA, job_volume())
    await node.run(Job.CREATE, job_volume())  # as when the volume comes here without `standby: sync`
    assert node.device_ids() == []
