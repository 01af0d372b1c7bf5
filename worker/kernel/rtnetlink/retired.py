"""Deferred deletion of links that are no longer used.

Deleting a link takes the kernel about 30 ms, nearly all of it waiting, and deleting many at once takes no longer. So a
container's link is first "retired": renamed and set down, which drops its routes and neighbours. Most such links then
disappear in the background with their container's namespace; `sweep` deletes the rest.
"""

from collections.abc import Collection

from pyswarm.worker.kernel.rtnetlink import links
from pyswarm.worker.kernel.rtnetlink.connection import NOT_FOUND, RtnetlinkSocket


class RetiredLinks:
    """The retired links in the namespace of `rtnl`, including a previous worker's. The caller owns the socket."""

    def __init__(self, rtnl: RtnetlinkSocket) -> None:
        self._rtnl = rtnl
        self._needs_sweep = True

    def add(self, name: str) -> None:
        """Set a link down and free its name, if it exists. Its other end stays for now."""
        if (link := self._rtnl.state(name)) is not None:
            self._needs_sweep = True
            self._rtnl.execute(links.retire_link(link.ifindex), accept=NOT_FOUND)

    def delete_together(self, names: Collection[str]) -> None:
        """Delete these links now, in a single kernel operation."""
        if names:
            self._rtnl.execute([*map(links.add_to_retired_links, names), links.del_retired_links()], accept=NOT_FOUND)

    def sweep(self) -> None:
        """Delete the retired links and their other ends."""
        if self._needs_sweep:
            self._rtnl.execute([links.del_retired_links()], accept=NOT_FOUND)
            self._needs_sweep = False
