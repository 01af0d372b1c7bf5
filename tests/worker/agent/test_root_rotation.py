"""A node's certificate files in a root rotation, against a real CA over TLS: joining, renewals, being left behind."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from lib.pki.ca_manager import CAManager
from lib.pki.cluster_ca import DAY, ClusterCA
from lib.pki.two_roots import TwoRoots
from lib.specs.builders import FakeClock, a_node
from lib.util.entropy import SeededEntropy
from msgspec.structs import replace

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.pki.certificate_files import write_certificates
from pyswarm.common.pki.trust import RootRetired, is_trusted
from pyswarm.common.rpc.client import ManagerPool
from pyswarm.common.rpc.tls import Certificates, channel_credentials, read_certificates
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.errors import PermissionDenied, SwarmError, Unavailable, Unreachable
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.model.states import Role
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.agent.credentials import Credentials
from pyswarm.worker.agent.dispatcher.contact import Contact
from pyswarm.worker.agent.enroll import enroll
from pyswarm.worker.agent.left_behind import LeftBehindCheck

ROOTS = TwoRoots()


def write(directory: Path, certificates: Certificates) -> None:
    root_pem, certificate_pem, key_pem = (part.decode() for part in certificates)
    write_certificates(directory, root_pem=root_pem, certificate_pem=certificate_pem, key_pem=key_pem)


class Cluster:
    """One manager, and the credentials of the node n1."""

    def __init__(self, directory: Path, manager: CAManager) -> None:
        self.manager = manager
        self.directory = directory / "n1" / "certificates"
        self.clock = FakeClock(ROOTS.old.now)
        self.pool = ManagerPool([manager.api], lambda: channel_credentials(self.directory))
        self.credentials = Credentials(
            self.directory, pool=self.pool, contact=Contact(), clock=self.clock, entropy=SeededEntropy(1)
        )

    async def enter(self, root_ca: RootCA, *, manager_holds: RootCA | None = None) -> None:
        cluster = self.manager.store.view.cluster
        assert cluster is not None
        await self.manager.writer.write([Update(replace(cluster, root_ca=root_ca))])
        write(self.manager.certificates, ROOTS.issued_in(manager_holds or root_ca, "m1", Role.MANAGER))

    async def explained_failure(self) -> SwarmError:
        with pytest.raises(Unreachable) as failure:
            await self.credentials.renew()
        check = LeftBehindCheck(
            certificates=self.credentials.certificates, managers=lambda: [self.manager.remote], clock=self.clock
        )
        return await check.explain(failure.value)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with CAManager(tmp_path, ca=ROOTS.old).serving() as manager:
        cluster = Cluster(tmp_path, manager)
        await manager.writer.write([Create(a_node("n1"))])
        yield cluster
        await cluster.pool.close()


@pytest.mark.long
@pytest.mark.parametrize("phase", [ROOTS.trust, ROOTS.reissue, ROOTS.retire], ids=["trust", "reissue", "retire"])
async def test_a_machine_joins_in_each_phase_and_gets_the_whole_bundle(cluster: Cluster, tmp_path: Path, phase: RootCA):
    await cluster.enter(phase)
    paths = NodePaths(tmp_path / "joiner")
    await enroll(paths, {"token": phase.join_tokens.worker, "remote": cluster.manager.remote}, SYSTEM_CLOCK)
    issued = read_certificates(paths.certificates.with_name("certificates.new"))
    assert issued.root.decode() == phase.bundle_pem
    assert is_trusted(issued.certificate, phase.certificate_pem.encode())


async def test_a_renewal_with_an_outdated_bundle_drops_no_root(cluster: Cluster):
    write(cluster.directory, ROOTS.issued_in(ROOTS.trust))
    await cluster.credentials.renew()
    assert cluster.credentials.certificates().root.decode() == ROOTS.trust.bundle_pem


async def test_a_renewal_does_not_go_back_to_the_old_root(cluster: Cluster):
    await cluster.enter(ROOTS.trust)
    write(cluster.directory, held := ROOTS.issued_in(ROOTS.reissue))
    with pytest.raises(Unavailable, match="old root"):
        await cluster.credentials.renew()
    assert cluster.credentials.certificates() == held


async def test_an_expired_certificate_of_the_old_root_is_renewed_until_that_is_retired(cluster: Cluster):
    expired = ROOTS.issued_in(ROOTS.trust)
    cluster.clock.advance(2 * DAY)
    cluster.pool.update([cluster.manager.remote])
    await cluster.enter(ROOTS.reissue)
    write(cluster.directory, expired)
    await cluster.credentials.renew()
    assert is_trusted(cluster.credentials.certificates().certificate, ROOTS.after.bundle_pem.encode())
    await cluster.enter(ROOTS.retire)
    write(cluster.directory, expired)
    with pytest.raises(PermissionDenied, match="retired"):
        await cluster.credentials.renew()


@pytest.mark.parametrize("last_seen", [ROOTS.before, ROOTS.trust], ids=["one root", "both roots"])
async def test_a_node_that_was_left_behind_says_that_it_must_rejoin(cluster: Cluster, last_seen: RootCA):
    await cluster.enter(ROOTS.after)
    write(cluster.directory, ROOTS.issued_in(last_seen))
    cause = await cluster.explained_failure()
    assert isinstance(cause, RootRetired)
    assert "pyswarm leave --force" in cause.remedy


async def test_a_manager_of_another_cluster_is_not_taken_for_a_rotation(cluster: Cluster):
    ClusterCA("theirs").issue(cluster.directory, "n1")
    assert isinstance(await cluster.explained_failure(), Unreachable)
