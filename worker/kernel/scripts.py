"""Helpers that build nft scripts (pure): add and delete elements, remove tables, and replace a table without a gap."""

from collections.abc import Callable, Container, Iterable, Mapping
from typing import NamedTuple


class Table(NamedTuple):
    family: str
    name: str

    def __str__(self) -> str:
        return f"{self.family} {self.name}"

    @property
    def shadow(self) -> "Table":
        """The table that stands in for this one while it is replaced."""
        return Table(self.family, f"{self.name}_double")


def table_definition(table: Table, blocks: Mapping[str, Iterable[str]]) -> str:
    """Return a script that creates a table. `blocks` maps the header of each chain, set or map to its lines."""
    body = (f"  {name} {{\n" + "".join(f"    {line}\n" for line in lines) + "  }\n" for name, lines in blocks.items())
    return f"table {table} {{\n{''.join(body)}}}\n"


def elements(verb: str, table: Table, name: str, items: Iterable[str]) -> str:
    """Return the line that adds or deletes elements of a set or map, and "" for none."""
    joined = ", ".join(items)
    return f"{verb} element {table} {name} {{ {joined} }}\n" if joined else ""


def removal(*tables: Table) -> str:
    """Return a script that removes tables, whether or not they exist."""
    return "".join(f"add table {table}\ndelete table {table}\n" for table in tables)


def removal_with_shadows(tables: Iterable[Table], existing: Container[Table]) -> str:
    """Return a script that removes tables, and any shadow tables that an interrupted replacement left.

    It names only `existing` tables, and may be "": a kernel may lack a family that this node never used.
    """
    return removal(*(name for table in tables for name in (table, table.shadow) if name in existing))


def replacement(table: Table, table_script: Callable[[Table], str], existing: Container[Table]) -> list[str]:
    """Return scripts that, run in order, replace the existing table with `table_script(table)`.

    A single transaction is not enough: a packet could pass the new chain before it takes effect and the old one after
    it is flushed, and the connection would be refused.
    """
    if table not in existing:
        return [removal(table.shadow) + table_script(table)]
    return [
        removal(table.shadow) + table_script(table.shadow),
        removal(table) + table_script(table),
        removal(table.shadow),
    ]
