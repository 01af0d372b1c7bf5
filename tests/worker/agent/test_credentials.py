"""Certificate renewal: in time, atomic, and never for more than the worker role."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from cryptography import x509
from lib.pki.ca_manager import CAManager
from lib.pki.cluster_ca import DAY, ClusterCA
from lib.specs.builders import FakeClock, a_node
from lib.util.entropy import SeededEntropy
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.pki.identity import NodeIdentity
from pyswarm.common.pki.renewal import RENEWAL_FRACTION_MAX, RENEWAL_FRACTION_MIN, renewal_time
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rpc.tls import channel_credentials, read_certificates
from pyswarm.manager.store.changes import Create, Delete, Plan, Update
from pyswarm.proto.errors import NotFound, ResourceExhausted
from pyswarm.proto.model.states import Role
from pyswarm.worker.agent.credentials import Credentials
from pyswarm.worker.agent.dispatcher.contact import Contact


class Pool(ManagerPool):
    """`renewed` is set when the next connection is made with another certificate."""

    def __init__(self, address: str, directory: Path) -> None:
        super().__init__([address], lambda: channel_credentials(directory))
        self.renewed = asyncio.Event()

    async def reconnect(self) -> None:
        await super().reconnect()
        self.renewed.set()


class Node:
    def __init__(self, directory: Path, manager: CAManager) -> None:
        self.directory = manager.ca.issue(directory / "node" / "certificates", "w1", Role.WORKER)
        self.clock = FakeClock(manager.ca.now)
        self.pool = Pool(manager.api, self.directory)
        self.credentials = Credentials(
            self.directory, pool=self.pool, contact=Contact(), clock=self.clock, entropy=SeededEntropy(1)
        )


@pytest.fixture
async def manager(tmp_path: Path) -> AsyncIterator[CAManager]:
    async with CAManager(tmp_path).serving() as serving:
        await serving.writer.write([Create(a_node("w1"))])
        yield serving


@pytest.fixture
async def node(tmp_path: Path, manager: CAManager) -> AsyncIterator[Node]:
    node = Node(tmp_path, manager)
    yield node
    await node.pool.close()


async def test_a_renewal_brings_a_new_key_and_certificate(node: Node):
    before = read_certificates(node.directory)
    await node.credentials.renew()
    after = read_certificates(node.directory)
    assert before[0] == after[0]
    assert before[1] != after[1]
    assert before[2] != after[2]
    assert [p.name for p in node.directory.parent.iterdir()] == ["certificates"]
    await node.credentials.renew()
    assert read_certificates(node.directory) != after, "the new certificate opened the next connection"


async def test_the_agent_of_a_manager_has_a_workers_certificate(manager: CAManager, node: Node):
    stored = manager.store.view.node("w1")
    assert stored is not None
    promoted = replace(stored, role=Role.MANAGER)
    await manager.writer.update(lambda seen: Plan((Update(promoted),)))
    await node.credentials.renew()
    assert node.credentials.identity == NodeIdentity("w1", Role.WORKER, "ours")


async def test_a_removed_node_gets_no_certificate_and_keeps_what_it_has(manager: CAManager, node: Node):
    before = read_certificates(node.directory)
    await manager.writer.update(lambda seen: Plan((Delete("node", "w1"),)))
    with pytest.raises(NotFound, match="not part of this cluster"):
        await node.credentials.renew()
    assert read_certificates(node.directory) == before


async def test_a_manager_without_a_quorum_issues_no_certificate(manager: CAManager, node: Node):
    manager.consensus.lose_quorum()
    before = read_certificates(node.directory)
    with pytest.raises(Exception, match=r"quorum|leader|reach"):
        await node.credentials.renew()
    assert read_certificates(node.directory) == before


async def test_a_certificate_that_cannot_be_written_leaves_the_old_pair(node: Node):
    before = read_certificates(node.directory)
    # A file where the directory of the new certificate belongs.
    node.directory.with_name("certificates.new").write_text("in the way")
    with pytest.raises(ResourceExhausted, match="failed to write the new certificate"):
        await node.credentials.renew()
    assert read_certificates(node.directory) == before


async def test_a_certificate_past_its_renewal_time_is_renewed_automatically(node: Node):
    node.clock.advance(RENEWAL_FRACTION_MAX * DAY + 3600)
    async with asyncio.timeout(TIMEOUT_SECONDS):
        async with asyncio.TaskGroup() as group:
            running = group.create_task(node.credentials.run())
            await node.pool.renewed.wait()
            running.cancel()


async def test_an_expired_certificate_is_renewed_and_waiters_continue(tmp_path: Path, manager: CAManager):
    node = Node(tmp_path, manager)
    node.pool.update([manager.remote])
    node.clock.advance(3 * DAY)
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        running = group.create_task(node.credentials.run())
        await node.credentials.until_valid()
        running.cancel()
    assert node.credentials.identity == NodeIdentity("w1", Role.WORKER, "ours")
    await node.pool.close()


async def test_an_agent_that_waits_for_a_renewal_goes_on_when_its_clock_is_corrected(node: Node):
    node.clock.advance(100 * DAY)
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        waiting = group.create_task(node.credentials.until_valid())
        await asyncio.sleep(0)
        assert not waiting.done()
        node.clock.advance(-100 * DAY)


def test_the_renewal_time_lies_in_the_second_half_of_the_validity_and_differs_from_node_to_node(tmp_path: Path):
    ca = ClusterCA()
    certificate = x509.load_pem_x509_certificate(read_certificates(ca.issue(tmp_path / "c", "w1"))[1])
    renewal_times = [
        renewal_time(certificate, SeededEntropy(seed).uniform(RENEWAL_FRACTION_MIN, RENEWAL_FRACTION_MAX))
        for seed in range(100)
    ]
    whole = DAY + 3600
    begin = certificate.not_valid_before_utc.timestamp()
    assert all(RENEWAL_FRACTION_MIN <= (due - begin) / whole <= RENEWAL_FRACTION_MAX for due in renewal_times)
    assert len(set(renewal_times)) == 100
