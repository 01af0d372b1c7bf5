"""Ingress load balancing (pure): a published port has one slot per task, and each new connection picks one at random.

    map ports   { protocol . port : goto of_N }       N slots; only ports that other nodes have tasks for
    map holders { protocol . port . slot : address }  no element for local slots, which the local rules handle
    chain of_N  { dnat to (protocol . port . random below N) of holders }

A slot's holder is the node that runs its task. When a slot is freed, the last slot moves into its place, so the cost of
a change is proportional to the tasks that changed. Round-robin is not used because ports share the chains.
"""

from collections import Counter
from collections.abc import Collection, Iterator

from pyswarm.worker.network.host.plan import FAMILIES, Family
from pyswarm.worker.network.host.ports import Port
from pyswarm.worker.network.kernel.scripts import Table, elements
from pyswarm.worker.network.mesh.path_addresses import path_address
from pyswarm.worker.network.mesh.rules import table_of


class Slots:
    """The slots of all ports, and the changes that are not in the tables yet."""

    def __init__(self, own_number: int) -> None:
        self.engine_addresses: dict[int, str] = {}
        """The addresses of Docker Engine nodes by number. Their slots hold these instead of path addresses."""
        self._own_number = own_number
        self._holders: dict[Port, list[int]] = {}
        self._slots_by_node: dict[tuple[Port, int], set[int]] = {}
        self._excluded: set[Port] = set()
        self._sizes: dict[Port, int] = {}
        """The number of slots of each port, as stored in the nftables map `ports`."""
        self._chain_refs: Counter[tuple[Family, int]] = Counter()
        """How many ports jump to each chain."""
        self._dirty_ports: set[Port] = set()
        self._old_holders: dict[tuple[Port, int], int] = {}
        """The previous content of `holders` for the changed slots. This node's number means no element."""

    def tasks(self, port: Port, node: int) -> int:
        return len(self._slots_by_node.get((port, node), ()))

    def has_others(self, port: Port) -> bool:
        """Whether other nodes have tasks for a port."""
        return len(self._holders.get(port, ())) > self.tasks(port, self._own_number)

    def is_balanced(self, port: Port) -> bool:
        return self.has_others(port) and port not in self._excluded

    def put(self, port: Port, node: int, tasks: int) -> None:
        """Give a node as many slots of a port as it has tasks."""
        holders, slots = self._holders.setdefault(port, []), self._slots_by_node.setdefault((port, node), set())
        self._dirty_ports.add(port)
        while len(slots) < tasks:
            self._old_holders.setdefault((port, len(holders)), self._own_number)
            slots.add(len(holders))
            holders.append(node)
        while len(slots) > tasks:
            slot, last = slots.pop(), len(holders) - 1
            for index in (slot, last):
                self._old_holders.setdefault((port, index), holders[index])
            moved = holders.pop()
            if slot != last:
                holders[slot] = moved
                self._slots_by_node[port, moved].remove(last)
                self._slots_by_node[port, moved].add(slot)
        if not slots:
            del self._slots_by_node[port, node]
        if not holders:
            del self._holders[port]

    def exclude(self, ports: Collection[Port]) -> set[Port]:
        """Load-balance all ports except these; return those for which that changed."""
        toggled = self._excluded.symmetric_difference(ports)
        self._excluded = set(ports)
        self._dirty_ports |= toggled
        return toggled

    def script(self) -> str:
        """Return a script that applies all changes since the last script."""
        old_refs: dict[tuple[Family, int], int] = {}
        ports = "".join([line for port in sorted(self._dirty_ports) for line in self._resize(port, old_refs)])
        added = [_chain(table_of(family), size) for (family, size), previous in old_refs.items() if not previous]
        removed = [key for key in old_refs if not self._chain_refs[key]]
        for key in removed:
            del self._chain_refs[key]
        holders = "".join(map(self._holder_changes, FAMILIES))
        self._dirty_ports, self._old_holders = set(), {}
        return "".join([*added, holders, ports, *(f"delete chain {table_of(f)} of_{size}\n" for f, size in removed)])

    def table_script(self, table: Table, family: Family, chains: str) -> str:
        """Return a script that creates a table with `chains` and all slots, as of the last `script` call."""
        sizes = sorted(size for chain_family, size in self._chain_refs if chain_family == family)
        ports = (f"{port.key} : goto of_{size}" for port, size in self._sizes.items() if port.family == family)
        holders = (
            self._element(port, slot, node)
            for port, nodes in self._holders.items()
            if port.family == family
            for slot, node in enumerate(nodes)
            if node != self._own_number
        )
        return f"""\
table {table} {{
  map ports {{ type inet_proto . inet_service : verdict; }}
  map holders {{ typeof meta l4proto . th dport . numgen random mod 1 : {family.nft_name} daddr; }}
{chains}\
}}
{"".join(_chain(table, size) for size in sizes)}\
{elements("add", table, "holders", holders)}\
{elements("add", table, "ports", ports)}"""

    def _resize(self, port: Port, old_refs: dict[tuple[Family, int], int]) -> Iterator[str]:
        """Yield the lines for a port's element, and record its chains' previous use counts in `old_refs`."""
        previous, size = self._sizes.get(port, 0), len(self._holders[port]) if self.is_balanced(port) else 0
        if previous == size:
            return
        for chain_size, step in ((previous, -1), (size, 1)):
            if chain_size:
                old_refs.setdefault((port.family, chain_size), self._chain_refs[port.family, chain_size])
                self._chain_refs[port.family, chain_size] += step
        if previous:
            del self._sizes[port]
            yield elements("delete", table_of(port.family), "ports", [port.key])
        if size:
            self._sizes[port] = size
            yield elements("add", table_of(port.family), "ports", [f"{port.key} : goto of_{size}"])

    def _holder_changes(self, family: Family) -> str:
        removed, added = [], []
        for (port, slot), previous in self._old_holders.items():
            holders = self._holders.get(port, ())
            node = holders[slot] if slot < len(holders) else self._own_number
            if port.family == family and previous != node:
                removed += [f"{port.key} . {slot}"] if previous != self._own_number else []
                added += [self._element(port, slot, node)] if node != self._own_number else []
        table = table_of(family)
        return elements("delete", table, "holders", removed) + elements("add", table, "holders", added)

    def _element(self, port: Port, slot: int, node: int) -> str:
        address = self.engine_addresses.get(node) or path_address(port.family, entry=self._own_number, node=node)
        return f"{port.key} . {slot} : {address}"


def _chain(table: Table, size: int) -> str:
    random_key = f"meta l4proto . th dport . numgen random mod {size}"
    return f"add chain {table} of_{size}\nadd rule {table} of_{size} dnat {table.family} to {random_key} map @holders\n"
