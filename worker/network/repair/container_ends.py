"""Restore the container's end of each veth pair: link state, addresses, neighbours and routes.

One netlink socket receives the change notifications of all containers' namespaces, so an idle container costs nothing.
A namespace in which a process has CAP_NET_ADMIN belongs to that container and is left alone. The other end of each
pair, and the pair's existence, are the caller's job.
"""

import math
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from pyswarm.common.log import get_logger
from pyswarm.worker.kernel import namespaces
from pyswarm.worker.kernel.rtnetlink import PeerWatch, RtnetlinkSocket
from pyswarm.worker.network.repair.link_state import LinkState, Repairs, apply_repairs, find_repairs
from pyswarm.worker.network.repair.periodic_repair import log_restored

log = get_logger(__name__)

_CAP_NET_ADMIN = 1 << 12
_BATCH_MIN = 64
_BATCHES_MAX = 5
"""When every container has to be checked, as after a restart, the work is spread over this many calls."""


class ContainerEnd(NamedTuple):
    container_id: str
    namespace: Path
    link: str
    state: LinkState


class ContainerEnds:
    """Manages the veth pairs whose outer ends are in the namespace of the calling thread and of `rtnl`.

    A pair is identified by the name of its outer end. Methods block: call them from one thread.
    """

    def __init__(self, rtnl: RtnetlinkSocket) -> None:
        self._rtnl = rtnl
        self._watch = PeerWatch()
        self._namespace_ids: dict[str, int | None] = {}
        self._pending: dict[str, None] = {}
        self._self_managed: set[str] = set()

    def add(self, outer_name: str) -> None:
        self._namespace_ids[outer_name] = None
        self._pending[outer_name] = None

    def discard(self, outer_name: str) -> None:
        self._namespace_ids.pop(outer_name, None)
        self._pending.pop(outer_name, None)
        self._self_managed.discard(outer_name)

    def restore(self, desired: Callable[[str], ContainerEnd | None]) -> None:
        """Check and repair the ends that are new or whose namespace has changed. Failures are only logged."""
        changed = self._watch.changed_namespaces()
        if changed is None or changed:
            names = (name for name, id in self._namespace_ids.items() if changed is None or id in changed)
            self._pending.update(dict.fromkeys(names))
        batch = max(_BATCH_MIN, math.ceil(len(self._namespace_ids) / _BATCHES_MAX))
        for name in list(islice(self._pending, batch)):
            del self._pending[name]
            if name in self._self_managed or (end := desired(name)) is None:
                continue
            try:
                self._restore(name, end)
            except OSError as error:
                log.warning("failed to restore a container's link", container=end.container_id, reason=str(error))

    def close(self) -> None:
        self._watch.close()

    def _restore(self, outer_name: str, end: ContainerEnd) -> None:
        if (outer := self._rtnl.link(outer_name)) is None:
            return  # the caller recreates the pair and adds it again
        self._namespace_ids[outer_name] = outer.peer_namespace_id
        if not namespaces.is_pinned(end.namespace):
            return
        with namespaces.visit(end.namespace, RtnetlinkSocket) as rtnl:
            repairs = namespaces.visit(end.namespace, lambda: _find_repairs(rtnl, end))
            if repairs and has_net_admin(end.namespace):
                # Stop repairing it for good: if a VPN sidecar crashes, the other containers must not regain a direct
                # route.
                self._self_managed.add(outer_name)
            elif repairs:
                log_restored(apply_repairs(rtnl, repairs), container=end.container_id)


def has_net_admin(namespace: Path) -> bool:
    """Whether a process in the network namespace has CAP_NET_ADMIN in its bounding set."""
    for process in processes_in(namespace.stat().st_ino):
        with suppress(FileNotFoundError, ProcessLookupError):  # the process has exited
            bounding_set = (process / "status").read_bytes().partition(b"\nCapBnd:")[2].split()[0]
            if int(bounding_set, 16) & _CAP_NET_ADMIN:
                return True
    return False


def processes_in(namespace_inode: int) -> Iterator[Path]:
    """Yield the /proc directory of each process in a network namespace."""
    for process in Path("/proc").iterdir():
        try:
            is_member = process.name.isdigit() and (process / "ns/net").stat().st_ino == namespace_inode
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue  # it has exited, or belongs to a more privileged user namespace
        if is_member:
            yield process


def _find_repairs(rtnl: RtnetlinkSocket, end: ContainerEnd) -> Repairs:
    """Runs in the container's namespace."""
    repairs = find_repairs(rtnl, rtnl.existing_link("lo"), LinkState())
    if (link := rtnl.link(end.link)) is not None:
        # `--sysctl net.ipv6.conf.all.disable_ipv6=1` needs no capability.
        sysctl = Path("/proc/sys/net/ipv6/conf", end.link, "disable_ipv6")
        state = end.state if sysctl.exists() and sysctl.read_text().strip() == "0" else end.state.without_ipv6()
        repairs |= find_repairs(rtnl, link, state, accepts_other_routes=True)
    return repairs
