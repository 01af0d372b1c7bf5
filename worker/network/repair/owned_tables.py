"""nftables tables that are changed element by element, and rewritten if that fails or another program damaged them."""

from collections.abc import Callable, Collection, Mapping

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import Internal
from pyswarm.worker.kernel import dumps, scripts
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.scripts import Table

log = get_logger(__name__)

TableScripts = Mapping[Table, Callable[[Table], str]]
"""For each table, a function that returns the script which creates it under a given name."""


class OwnedTables:
    """Of the `owned` tables, those that `desired` returns should exist. Methods block: call them from one thread."""

    def __init__(
        self, packet_filter: PacketFilter, owned: Collection[Table], desired: Callable[[], TableScripts]
    ) -> None:
        self._filter = packet_filter
        self._owned = owned
        self._desired = desired
        self._rule_counts = dumps.RuleCounts()
        self.existing: Collection[Table] = ()
        self.needs_rewrite = True

    def change(self, work: Callable[[], object]) -> None:
        """Apply an incremental change. If the tables are not as expected, rewrite them instead."""
        if not self.needs_rewrite:
            try:
                work()
            except Internal as error:
                log.warning("failed to update the node's nftables rules: rewriting them", reason=str(error))
            else:
                return
        self.rewrite()

    def resync(self, *, have_rules_changed: bool) -> bool:
        """Rewrite the tables if that is due or other programs have removed rules; return whether it did."""
        if have_rules_changed and not self._rule_counts.is_intact():
            log.warning("the node's nftables rules were removed: restoring them")
        elif not self.needs_rewrite:
            return False
        self.rewrite()
        return True

    def rewrite(self) -> None:
        """Replace the desired tables without interrupting traffic, and remove the others."""
        self.needs_rewrite = True
        desired, in_kernel = self._desired(), dumps.tables()
        for table, script in desired.items():
            self._filter.run_each(*scripts.replacement(table, script, in_kernel))
        unused = [table for table in self._owned if table not in desired]
        self._filter.run_each(scripts.removal_with_shadows(unused, in_kernel))
        self.existing, self.needs_rewrite, self._rule_counts = tuple(desired), False, dumps.RuleCounts(desired)
