"""Format a price as a table. No I/O."""

from pyswarm.cli.view.table import render_table
from pyswarm.deploy.machines.interface import HOURS_PER_MONTH, Price


def price_text(price: Price) -> str:
    if not price.items:
        return price.note or "Nothing is billed."
    costs = [None if item.dollars_per_hour is None else item.count * item.dollars_per_hour for item in price.items]
    rows = [[item.what, f"{item.count:g}", *_cells(cost)] for item, cost in zip(price.items, costs, strict=True)]
    total = ["at least" if None in costs else "total", "", *_cells(sum(cost or 0 for cost in costs))]
    return f"{render_table(['WHAT', 'COUNT', 'AN HOUR', 'A MONTH'], [*rows, total])}\n{price.note}".rstrip()


def _cells(dollars_per_hour: float | None) -> tuple[str, str]:
    if dollars_per_hour is None:
        return "unknown", "unknown"
    return f"${dollars_per_hour:.3f}", f"${dollars_per_hour * HOURS_PER_MONTH:,.2f}"
