"""Real manager daemons in this process, on loopback addresses, and users who call them over real TLS.

Raft, the store, the gate and all servicers are the product's. There are no agents, so tasks stay pending. The daemons
run in a thread, so that both async tests and the CLI can call them; share one cluster between a module's tests.

    with user_cluster(managers=2) as cluster:
        alice = cluster.add_user("alice", UserRole.OPERATOR, stacks=("shop",))
        async with alice.channel(cluster.follower) as channel: ...
"""

import asyncio
import json
import os
import shutil
import tempfile
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from threading import Thread
from typing import Any, TypeVar
from unittest import mock

import grpc.aio
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.node_config.parse import DEFAULT_SETTINGS
from pyswarm.common.pki.certificate_files import write_certificates
from pyswarm.common.pki.csr import make_csr
from pyswarm.common.rpc.client import open_channel, open_unix_channel
from pyswarm.common.rpc.expired import bootstrap_address
from pyswarm.common.rpc.tls import Certificates, channel_credentials, pinned_root_credentials
from pyswarm.manager.api.control.cluster import require_cluster
from pyswarm.manager.config import load_config
from pyswarm.manager.daemon import ManagerDaemon
from pyswarm.manager.member.bootstrap import bootstrap
from pyswarm.manager.store.changes import Change
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.objects import RootCA
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.v1 import ca_pb2, ca_pb2_grpc, users_pb2, users_pb2_grpc

T = TypeVar("T")

_host_numbers = count()


class Manager(ManagerDaemon):
    """`address` is its API's. `paths.root` is what `pyswarm --root` takes."""

    def __init__(self, paths: NodePaths) -> None:
        config = load_config(paths, DEFAULT_SETTINGS)
        super().__init__(config)
        self.paths, self.address, self.node_id, self.store = paths, config.api_addr, config.node_id, self._store
        self.writer: Writer
        self.task: asyncio.Task[None]

    async def _serve(self, stack: Any, engine: Any, writer: Writer, *rest: Any) -> Any:
        self.writer = writer
        return await super()._serve(stack, engine, writer, *rest)

    @property
    def is_leader(self) -> bool:
        return self._engine is not None and not self.task.done() and self._leadership()[0]

    @property
    def certificates(self) -> Certificates:
        """Those with the manager role."""
        assert callable(self._certificate_source)
        return self._certificate_source()

    def root_channel(self) -> grpc.aio.Channel:
        return open_unix_channel(self.paths.manager_socket)

    def bootstrap_channel(self) -> grpc.aio.Channel:
        return open_channel(bootstrap_address(self.address), pinned_root_credentials(self.certificates.root))


@dataclass(frozen=True)
class EnrolledUser:
    id: str
    name: str
    csr_pem: str
    certificates: Certificates

    def channel(self, manager: Manager) -> grpc.aio.Channel:
        return open_channel(manager.address, channel_credentials(lambda: self.certificates))


class UserCluster:
    def __init__(self, directory: Path, loop: asyncio.AbstractEventLoop) -> None:
        self.managers: list[Manager] = []
        self._directory = directory
        self._loop = loop

    @property
    def leader(self) -> Manager:
        return self.do(self._leader())

    @property
    def follower(self) -> Manager:
        leader = self.leader
        return next(manager for manager in self.managers if manager is not leader)

    @property
    def snapshot(self) -> Snapshot:
        return self.leader.store.view

    @property
    def root_ca(self) -> RootCA:
        return require_cluster(self.snapshot).root_ca

    def replace_leader(self) -> None:
        """Hand leadership over. On a busy machine, the old leader can win the election that follows."""
        old = self.leader
        for _ in range(5):
            self.do(old.hand_over())
            if self.leader is not old:
                return
        raise AssertionError("the same manager was elected five times")

    def do(self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the managers' loop."""
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(TIMEOUT_SECONDS)

    def call(self, open_: Callable[[], grpc.aio.Channel], use: Callable[[grpc.aio.Channel], Awaitable[T]]) -> T:
        async def work() -> T:
            async with open_() as channel:
                return await use(channel)

        return self.do(work())

    def as_root(self, use: Callable[[grpc.aio.Channel], Awaitable[T]]) -> T:
        """`cluster.as_root(lambda channel: ControlStub(channel).ListServices(request))`."""
        return self.call(self.leader.root_channel, use)

    def write(self, *changes: Change) -> None:
        """Write to the store directly, as the leader's loops do."""
        self.do(self.leader.writer.write(changes))

    def wait_until(self, holds: Callable[[], bool], what: str) -> None:
        """Poll in the caller's thread, so that `holds` may call the managers."""
        deadline = SYSTEM_CLOCK.monotonic() + TIMEOUT_SECONDS
        while not holds():
            assert SYSTEM_CLOCK.monotonic() < deadline, f"timed out waiting for {what}"
            self.do(asyncio.sleep(0.05))

    def until_replicated(self) -> None:
        version = self.snapshot.version
        self.do(self._until(lambda: all(manager.store.view.version >= version for manager in self.managers)))

    def add_user(self, name: str, role: UserRole, **spec: Any) -> EnrolledUser:
        """Create a user with these fields of `UserSpec`, and redeem its invitation."""
        request = users_pb2.CreateUserRequest(spec=to_message(UserSpec(name, role, **spec), users_pb2.UserSpec))
        return self.redeem(self.as_root(lambda c: users_pb2_grpc.UsersStub(c).CreateUser(request)).invitation)

    def redeem(self, invitation: str, key_and_csr: tuple[str, str] | None = None) -> EnrolledUser:
        key_pem, csr_pem = key_and_csr or make_csr()
        request = users_pb2.CertifyUserRequest(key=users_pb2.KeyRequest(csr_pem=csr_pem), invitation=invitation)
        response = self.call(
            self.leader.bootstrap_channel, lambda c: users_pb2_grpc.UserBootstrapStub(c).CertifyUser(request)
        )
        pems = (response.cluster.root_ca_pem, response.certificate_pem, key_pem)
        return EnrolledUser(response.user.id, response.user.spec.name, csr_pem, Certificates(*map(str.encode, pems)))

    def add_node(self, token: str) -> tuple[str, Certificates]:
        """Return the id and the worker certificate of a new node, which runs nothing."""
        key_pem, csr_pem = make_csr()
        request = ca_pb2.IssueNodeCertificateRequest(token=token, csr_pem=csr_pem, client_time=SYSTEM_CLOCK.now())
        response = self.call(
            self.leader.bootstrap_channel, lambda c: ca_pb2_grpc.BootstrapStub(c).IssueNodeCertificate(request)
        )
        pems = (response.root_ca_pem, response.certificate_pem, key_pem)
        return response.node_id, Certificates(*map(str.encode, pems))

    def add_manager(self) -> Manager:
        paths, host = NodePaths(self._directory / f"m{len(self.managers) + 1}"), _loopback_host()
        paths.manager.mkdir(parents=True)
        if self.managers:
            node_id, certificates = self.add_node(self.root_ca.join_tokens.manager)
            root_pem, certificate_pem, key_pem = (pem.decode() for pem in certificates)
            write_certificates(paths.certificates, root_pem=root_pem, certificate_pem=certificate_pem, key_pem=key_pem)
            cluster = require_cluster(self.snapshot)
            ids, entry = {"node_id": node_id, "cluster_id": cluster.id}, {"mode": "join", "remote": self.leader.address}
        else:
            ids, entry = bootstrap(paths, {"advertise_addr": host}, SYSTEM_CLOCK, SYSTEM_ENTROPY), {"mode": "init"}
        node = {"role": "manager", "raft_id": SYSTEM_ENTROPY.new_id(), "advertise_addr": host, "listen_addr": host}
        paths.node_file.write_text(json.dumps({**ids, **node, "bootstrap": entry}))
        return self.do(self._start(paths))

    def stop(self, manager: Manager) -> None:
        self.do(_cancel(manager.task))

    async def _start(self, paths: NodePaths) -> Manager:
        manager = Manager(paths)
        manager.task = asyncio.create_task(manager.run())
        self.managers.append(manager)
        await self._until(lambda: paths.manager_socket.exists() or manager.task.done())
        if manager.task.done():
            manager.task.result()
        return manager

    async def _leader(self) -> Manager:
        """Runs on the managers' loop, so that leadership cannot change between the wait and the answer."""
        await self._until(lambda: any(manager.is_leader for manager in self.managers))
        return next(manager for manager in self.managers if manager.is_leader)

    async def _until(self, holds: Callable[[], bool]) -> None:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            while not holds():  # noqa: ASYNC110
                await asyncio.sleep(0.01)


@contextmanager
def user_cluster(*, managers: int = 1) -> Iterator[UserCluster]:
    # Not below pytest's tmp_path, which is too long for the path of a unix socket.
    directory = Path(tempfile.mkdtemp(prefix="users-"))
    loop = asyncio.new_event_loop()
    thread = Thread(target=loop.run_forever, daemon=True)
    thread.start()
    cluster = UserCluster(directory, loop)
    try:
        # A starting manager freezes every object in its process, and these have to be collected afterwards.
        # No node has an agent, so each `stack deploy` would wait 5 s for the nodes' first reports.
        with mock.patch("pyswarm.manager.daemon.gc"), mock.patch("pyswarm.cli.library.stacks.networks.POLLS_MAX", 1):
            for _ in range(managers):
                cluster.add_manager()
            yield cluster
    finally:
        for manager in cluster.managers:
            cluster.stop(manager)
        cluster.do(_cancel_leftovers())
        loop.call_soon_threadsafe(loop.stop)
        thread.join(TIMEOUT_SECONDS)
        loop.close()
        shutil.rmtree(directory)


async def _cancel(task: asyncio.Task[Any]) -> None:
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def _cancel_leftovers() -> None:
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        await _cancel(task)
    await asyncio.get_running_loop().shutdown_asyncgens()


def _loopback_host() -> str:
    """Return an address that no other test process uses: Raft's port is fixed."""
    pid = os.getpid()
    return f"127.{1 + (pid >> 8) % 250}.{pid & 255}.{1 + next(_host_numbers) % 250}"
