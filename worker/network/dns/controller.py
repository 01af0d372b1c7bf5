"""The worker's side of DNS: give `pyswarm-names` the node's records, and the containers that may query it.

This module answers no queries itself. pyswarmd starts the server when the first container is registered, and stops it
once the node has had no network for a while. The overlay provides the namespace that the server listens in and the
route to it.
"""

import asyncio
import socket
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property
from ipaddress import IPv4Address, ip_address
from pathlib import Path
from typing import TypeVar

from pyswarm.common.daemon.supervisor_client import notify_supervisor
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS, NO_DNS_DEFAULTS, DnsDefaults, is_on_loopback
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.proto.paths import NodePaths
from pyswarm.worker.dns.names_file import Writer, registered_clients
from pyswarm.worker.dns.records import ClientRegistration, ClientRemoval, Record
from pyswarm.worker.kernel import dumps, namespaces
from pyswarm.worker.kernel.nft import run_once
from pyswarm.worker.kernel.scripts import Table
from pyswarm.worker.network.dns import entries, rules
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.repair.periodic_repair import RepairFailures, log_restored, repair_periodically

T = TypeVar("T")

IDLE_CHECK_SECONDS = 30.0
"""The server stops only after two checks find no network, because it is slow to start (ten container starts)."""

REPAIR_SECONDS = 4.0

_RATE_LIMIT_TABLE = Table("ip", rules.TABLE)

START_SECONDS = 15.0
"""How long to wait for the server to start. This is longer than a restart of pyswarmd takes."""
RETRY_SECONDS = 0.25
WITHDRAW_SECONDS = 2.0

_CHECK_REQUEST = {"op": "names"}


class DnsController:
    """A `views.Follower`. Once a method has returned, the next query sees its effect."""

    def __init__(self, paths: NodePaths, defaults: DnsDefaults = NO_DNS_DEFAULTS) -> None:
        self.failures = RepairFailures()
        self._paths = paths
        self._defaults = defaults
        self._activation = ServerActivation(paths)
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="names")
        self._is_in_use = asyncio.Event()
        """Until the node has a network or the names file, the controller starts no thread and no timer."""
        if paths.names_file.exists():
            self._is_in_use.set()
        # The remaining attributes are only used in the thread.
        self._views: Views | None = None
        self._file = Writer(paths.names_file, self._all_records)
        self._rate_limited_inode = 0
        """The inode of the overlay namespace that has the rate limit."""
        self._rate_limit_rules = dumps.RuleCounts()
        self._idle_checks_left = 0
        """How many more idle checks the file and the server are kept for, after the last network was removed."""

    async def converge(self, views: Views) -> None:
        if not views.networks and not self._is_in_use.is_set():
            return
        self._is_in_use.set()
        had_file = self._paths.names_file.exists()
        await self._in_thread(lambda: self._reset(views))
        if had_file and not views.networks:
            await self._activation.withdraw()

    async def follow(self, views: Views, changes: Changes) -> None:
        if changes.networks:
            self._is_in_use.set()
            await self._in_thread(lambda: self._follow(views, changes))

    async def run(self) -> None:
        """Stop the server when it has been idle for a while, and restore its rules, until cancelled."""
        await self._is_in_use.wait()
        async with asyncio.TaskGroup() as group:
            group.create_task(
                repair_periodically(
                    self.stop_if_idle, interval_seconds=IDLE_CHECK_SECONDS, part="the DNS server's idle state"
                ),
                name="end-dns",
            )
            repairing = repair_periodically(
                self.repair, interval_seconds=REPAIR_SECONDS, part="the DNS rate limit", failures=self.failures
            )
            group.create_task(repairing, name="repair-dns")

    async def repair(self) -> None:
        """Restore the table in the overlay namespace that limits each container's rate of queries."""
        if self._clients:
            await self._in_thread(self._restore_rate_limit)

    async def stop_if_idle(self) -> None:
        if await self._in_thread(self._count_idle_check):
            await self._activation.withdraw()

    async def register_client(
        self,
        container_id: str,
        namespace: Path,
        *,
        address: str,
        dns_servers: Sequence[str],
        dns_search: Sequence[str] = (),
        redirects: Sequence[str] | None = None,
        links: Sequence[tuple[str, str]] = (),
    ) -> None:
        """Serve a container's queries; may be called again, even with another address.

        The queries come from `address`, on the link that leads to the server. `dns_servers` and `dns_search` override
        the node's defaults, which override the host's. `redirects` are the servers in the resolv.conf of a container
        that started without a network; None leaves them unchanged. `links` are (alias, name), for this container only.
        Raises InvalidArgument, FailedPrecondition, OSError, and Unavailable when pyswarmd does not start the server.
        """
        dns_servers, dns_search = dns_servers or self._defaults.servers, dns_search or self._defaults.search
        if redirects:
            redirects = (*redirects, *dns_servers)
        # A query forwarded to that address would loop back here.
        servers = tuple(ip for ip in map(_normalize_address, dns_servers) if ip != EMBEDDED_DNS_ADDRESS)
        registration = ClientRegistration(
            container_id, _normalize_address(address), str(namespace), servers, tuple(dns_search), links=tuple(links)
        )
        redirected = redirects and [ip for ip in map(_normalize_address, redirects) if _can_be_redirected(ip)]
        await self._in_thread(lambda: self._register(registration, redirected))
        await self._activation.ensure_started()

    async def unregister_client(self, container_id: str) -> None:
        """Unregister a container. If it started without a network, it goes back to querying its own DNS servers."""
        if self._is_in_use.is_set():
            await self._in_thread(lambda: self._unregister(container_id))

    async def close(self) -> None:
        """Close the names file. The server keeps running."""
        await self._in_thread(self._file.close)
        self._thread.shutdown()

    async def remove_everything(self) -> None:
        had_file = self._paths.names_file.exists()
        await self._in_thread(lambda: self._clients.clear())
        await self._in_thread(lambda: self._reset(Views()))
        if had_file:
            await self._activation.withdraw()

    async def _in_thread(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    # -- in the thread

    @cached_property
    def _clients(self) -> dict[str, ClientRegistration]:
        """Read on first use, so that an unreadable file is a node condition and does not end the worker."""
        return registered_clients(self._paths.names_file)

    def _reset(self, views: Views) -> None:
        self._views, self._idle_checks_left = views, 0
        self._clients = {id: entry for id, entry in self._clients.items() if Path(entry.namespace).exists()}
        self._file.close()
        self._write(())

    def _follow(self, views: Views, changes: Changes) -> None:
        self._views, self._idle_checks_left = views, 0 if views.networks else 2
        self._write(entries.records_of_changes(changes))

    def _count_idle_check(self) -> bool:
        is_last, self._idle_checks_left = self._idle_checks_left == 1, max(0, self._idle_checks_left - 1)
        if is_last:
            self._file.remove()
        return is_last

    def _register(self, registration: ClientRegistration, redirects: Sequence[str] | None) -> None:
        if self._views is None or not self._views.networks:
            raise FailedPrecondition(
                "cannot set up the container's DNS: this node has no network",
                remedy="Connect the container to one first.",
            )
        before = self._clients.get(registration.container_id)
        old_redirects = before.redirects if before is not None else ()
        registration = registration._replace(redirects=old_redirects if redirects is None else redirects)
        if servers := [IPv4Address(ip) for ip in registration.redirects]:
            _run_in(Path(registration.namespace), rules.redirect_table(IPv4Address(registration.address), servers))
        elif old_redirects:
            _run_in(Path(registration.namespace), rules.DELETE_TABLE)
        self._clients[registration.container_id] = registration
        self._write([registration])
        self._ensure_rate_limit()

    def _ensure_rate_limit(self) -> None:
        overlay = self._paths.overlay_namespace
        if (inode := overlay.stat().st_ino) != self._rate_limited_inode:
            _run_in(overlay, rules.rate_limit_table())
            self._rate_limit_rules = namespaces.visit(overlay, lambda: dumps.RuleCounts([_RATE_LIMIT_TABLE]))
            self._rate_limited_inode = inode

    def _restore_rate_limit(self) -> None:
        overlay = self._paths.overlay_namespace
        if not namespaces.is_pinned(overlay):
            return  # the overlay's own repair restores the bind mount
        is_damaged = not namespaces.visit(overlay, self._rate_limit_rules.is_intact)
        if is_damaged:
            self._rate_limited_inode = 0
        self._ensure_rate_limit()
        log_restored([f"nftables table {_RATE_LIMIT_TABLE}"] if is_damaged else [], namespace="overlay")

    def _unregister(self, container_id: str) -> None:
        if (registration := self._clients.get(container_id)) is None:
            return
        if registration.redirects and namespaces.is_pinned(Path(registration.namespace)):
            _run_in(Path(registration.namespace), rules.DELETE_TABLE)
        del self._clients[container_id]
        self._write([ClientRemoval(container_id)])

    def _write(self, changes: Iterable[Record]) -> None:
        if self._views is None:
            return  # the server's data is newer than this worker's; `converge` writes it all
        if self._views.networks or self._idle_checks_left:
            self._file.append(changes)
        else:
            self._file.remove()

    def _all_records(self) -> Iterator[Record]:
        assert self._views is not None, "nothing is written before `converge`"
        yield from entries.records_of_views(self._views)
        yield from self._clients.values()


def _run_in(namespace: Path, script: str) -> None:
    namespaces.within(namespace, lambda: run_once(script))


def _normalize_address(address: str) -> str:
    try:
        return str(ip_address(address))
    except ValueError as error:
        raise InvalidArgument(
            f"invalid IP address {address!r}", remedy="Specify a DNS server by its address, as in --dns 192.0.2.53."
        ) from error


def _can_be_redirected(server: str) -> bool:
    """A loopback server belongs to the container, and our server is reachable only over IPv4."""
    return ":" not in server and not is_on_loopback(server)


class ServerActivation:
    """Makes pyswarmd check the names file, by which it decides whether to start or stop `pyswarm-names`."""

    def __init__(self, paths: NodePaths) -> None:
        self._paths = paths
        self._served_inode = 0
        """The inode of the overlay namespace in which the server listens."""
        self._lock = asyncio.Lock()

    async def ensure_started(self) -> None:
        """Return once queries are queued for the server or answered. Raises Unavailable."""
        namespace = self._paths.overlay_namespace.stat().st_ino
        if self._served_inode == namespace:
            return
        try:
            async with asyncio.timeout(START_SECONDS), self._lock:
                while self._served_inode != namespace:
                    if await self._is_started():
                        self._served_inode = namespace
                    else:
                        await asyncio.sleep(RETRY_SECONDS)
        except TimeoutError as error:
            raise Unavailable(
                "failed to start the containers' DNS server: pyswarmd does not respond",
                remedy="Start it: `systemctl start pyswarmd`.",
            ) from error

    async def withdraw(self) -> None:
        """Ask pyswarmd to stop the server. If it misses the request, it checks by itself when it starts."""
        async with self._lock:
            self._served_inode = 0
            await notify_supervisor(self._paths.supervisor_socket, _CHECK_REQUEST, seconds=WITHDRAW_SECONDS)

    async def _is_started(self) -> bool:
        response = await notify_supervisor(self._paths.supervisor_socket, _CHECK_REQUEST)
        if response is None:
            return self._is_server_listening()
        if not response["ok"]:
            raise Unavailable(
                f"failed to start the containers' DNS server: {response.get('message')}",
                remedy=f"See {self._paths.logs}/, and restart pyswarmd; containers keep running.",
            )
        return True

    def _is_server_listening(self) -> bool:
        with socket.socket(socket.AF_UNIX) as caller:
            caller.setblocking(False)
            return caller.connect_ex(str(self._paths.names_socket)) == 0
