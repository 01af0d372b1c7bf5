"""Format a price as a table. Pure."""

from pyswarm.cli.view.table import render_table
from pyswarm.deploy.machines.interface import HOURS_A_MONTH, Price


def price_text(price: Price) -> str:
    if not price.items:
        return price.note or "Nothing is billed."
    sums = [None if each.dollars_an_hour is None else each.count * each.dollars_an_hour for each in price.items]
    rows = [[each.what, f"{each.count:g}", *_cells(hour)] for each, hour in zip(price.items, sums, strict=True)]
    total = ["at least" if None in sums else "in all", "", *_cells(sum(hour or 0 for hour in sums))]
    return f"{render_table(['WHAT', 'COUNT', 'AN HOUR', 'A MONTH'], [*rows, total])}\n{price.note}".rstrip()


def _cells(dollars_an_hour: float | None) -> tuple[str, str]:
    if dollars_an_hour is None:
        return "unknown", "unknown"
    return f"${dollars_an_hour:.3f}", f"${dollars_an_hour * HOURS_A_MONTH:,.2f}"
