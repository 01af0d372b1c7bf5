"""Keep the tasks of a Linux node that uses Docker Engine from the cloud's metadata service.

The Engine chooses a container's IP address only when it starts it. So the rule names the hardware address that the
agent chooses, and is in place before the container exists. It matches none of the Engine's other containers.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from typing import Final

from pyswarm.common.log import get_logger
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.model.networks import NetworkTrouble
from pyswarm.worker.docker.engine.create_request import hardware_address_of
from pyswarm.worker.kernel.nft import PacketFilter
from pyswarm.worker.kernel.scripts import Table, elements, table_definition
from pyswarm.worker.network.firewall.metadata import request_matches
from pyswarm.worker.network.repair.owned_tables import OwnedTables, TableScripts

log = get_logger(__name__)

TABLE: Final = Table("inet", "pyswarm_metadata")
RESYNC_SECONDS: Final = 4.0


class NftMetadataGuard:
    """Implements `engine_network.MetadataGuard`. The table exists only while a task is blocked."""

    def __init__(self) -> None:
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="metadata-guard")
        self._blocked: frozenset[str] = frozenset()
        self._failure = ""

    async def block_only(self, task_ids: frozenset[str]) -> None:
        await self._attempt(partial(self._change, frozenset(map(hardware_address_of, task_ids))))

    async def run(self) -> None:
        while True:
            await asyncio.sleep(RESYNC_SECONDS)
            if self._blocked:
                await self._attempt(lambda: self._tables.resync(have_rules_changed=True))

    def problems(self) -> tuple[NetworkTrouble, ...]:
        if not (self._failure and self._blocked):
            return ()
        what = f"tasks can reach a cloud's metadata service: {self._failure}"
        return (NetworkTrouble(what, "Install libnftables, and load the kernel module nf_tables."),)

    async def _attempt(self, work: Callable[[], object]) -> None:
        """An Engine needs no nftables, so a node without them still runs its tasks, and reports the problem."""
        try:
            await asyncio.get_running_loop().run_in_executor(self._thread, work)
        except (SwarmError, OSError) as error:
            if str(error) != self._failure:
                log.warning("failed to block the metadata service", reason=str(error))
            self._failure = str(error)
        else:
            self._failure = ""

    @cached_property
    def _filter(self) -> PacketFilter:
        return PacketFilter()

    @cached_property
    def _tables(self) -> OwnedTables:
        return OwnedTables(self._filter, [TABLE], self._desired_tables)

    def _change(self, blocked: frozenset[str]) -> None:
        previous, self._blocked = self._blocked, blocked
        self._tables.needs_rewrite |= bool(previous) != bool(blocked)
        script = elements("delete", TABLE, "blocked", previous - blocked)
        script += elements("add", TABLE, "blocked", blocked - previous)
        self._tables.change(partial(self._filter.run_each, script))

    def _desired_tables(self) -> TableScripts:
        return {TABLE: self._table_script} if self._blocked else {}

    def _table_script(self, table: Table) -> str:
        blocks = {
            "set blocked": ["type ether_addr"],
            "chain forward": [
                "type filter hook forward priority filter - 10; policy accept;",
                *(f"{match} ether saddr @blocked reject with tcp reset" for match in request_matches()),
            ],
        }
        return table_definition(table, blocks) + elements("add", table, "blocked", sorted(self._blocked))
