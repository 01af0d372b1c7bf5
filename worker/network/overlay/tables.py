"""The overlay's tables in the kernel: set up, read back and compared, and changed element by element.

The format of nft's listings differs between versions, so the listing cannot be compared with the text in rules.py.
Instead, a digest of both is stored in the alias of the loopback interface, which has the same lifetime as the tables.
"""

from hashlib import sha256

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Internal
from pyswarm.worker.kernel import dumps, rtnetlink
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.scripts import Table
from pyswarm.worker.network.model.views import Changes, Views
from pyswarm.worker.network.overlay import elements, rules
from pyswarm.worker.network.overlay.balancing import Balancing
from pyswarm.worker.network.overlay.elements import TABLE, Elements, Listing
from pyswarm.worker.network.overlay.namespace import OverlayNamespace

log = get_logger(__name__)


class Tables:
    """Methods block, and are called by one thread."""

    def __init__(self, netns: OverlayNamespace) -> None:
        self._rtnl, self._namespace = netns.rtnl, netns.namespace
        self._filter = netns.namespace.run(PacketFilter)
        self._families = ("ip", "ip6") if netns.has_ipv6 else ("ip",)
        self._balancing = Balancing(Views(), {})
        self._generation = 0
        """The expected ruleset generation if no other program changes the rules."""
        self._is_in_sync = False

    def converge(self, views: Views) -> bool:
        """Sync chains and elements with the views, touching only what differs. Return whether anything changed."""
        self._generation, self._is_in_sync = self._filter.generation(), False
        generation_before = self._generation
        try:
            self._sync_elements(views, self._ensure_chains())
        except Internal as error:
            log.warning("failed to update the overlay's rules in place: recreating them", reason=error.message)
            self._load(recreate=self._families)
            self._sync_elements(views, {})
        self._is_in_sync = True
        return self._generation != generation_before

    def follow(self, views: Views, changes: Changes) -> None:
        self._change(*self._balancing.follow(views, changes.networks))

    def may_be_modified(self) -> bool:
        """Whether the last `converge` failed, or another program has changed the namespace's rules since."""
        return not self._is_in_sync or self._filter.generation() != self._generation

    def release_idle_cache(self) -> None:
        self._namespace.run(self._filter.release_idle_cache)

    def close(self) -> None:
        self._filter.close()

    def _ensure_chains(self) -> Elements:
        """Install our chains if necessary, and return the existing elements."""
        listings = self._list_tables()
        digest = self._rtnl.existing_link("lo").alias
        if digest != self._digest(listings):
            if digest:
                log.warning("the overlay's nftables chains were modified or are from another version: replacing them")
            names = {family: elements.read(rules.table(family)).names for family in self._families}
            listings = self._load(recreate=tuple(f for f in self._families if listings[f].names - names[f]))
        return {key: value for listing in listings.values() for key, value in listing.elements.items()}

    def _load(self, *, recreate: tuple[str, ...]) -> dict[str, Listing]:
        """Replace all chains in one transaction. The elements stay, except in the tables listed in `recreate`."""
        self._run(
            "".join(
                f"add table {family} {TABLE}\n{'delete' if family in recreate else 'flush'} table {family} {TABLE}\n"
                + rules.table(family)
                for family in self._families
            )
        )
        listings = self._list_tables()
        self._rtnl.execute([rtnetlink.set_link("lo", alias=self._digest(listings))])
        return listings

    def _list_tables(self) -> dict[str, Listing]:
        existing = self._namespace.run(dumps.tables)
        return {
            table.family: elements.read(self._filter.run(f"list table {table}") if table in existing else "")
            for table in (Table(family, TABLE) for family in self._families)
        }

    def _digest(self, listings: dict[str, Listing]) -> str:
        return sha256("".join(rules.table(f) + listings[f].frame for f in self._families).encode()).hexdigest()

    def _sync_elements(self, views: Views, existing: Elements) -> None:
        self._balancing = Balancing(views, existing)
        self._change(existing, self._balancing.elements(views))

    def _change(self, previous: Elements, desired: Elements) -> None:
        if "ip6" not in self._families:
            previous, desired = (
                {k: v for k, v in items.items() if elements.family_of(k[1]) == "ip"} for items in (previous, desired)
            )
        for script in elements.scripts(previous, desired):
            self._run(script)

    def _run(self, script: str) -> None:
        self._filter.run(script)
        self._generation += 1
