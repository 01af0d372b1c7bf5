"""Estimate a cluster's cost from Azure's public retail price list. Missing prices are reported as unknown."""

from collections.abc import Sequence
from functools import cache
from typing import Any
from urllib.parse import quote

from pyswarm.deploy.azure.provider.config import MANAGER_SYSTEM_GIB, AzureConfig
from pyswarm.deploy.azure.provider.errors import at
from pyswarm.deploy.azure.provider.rest import RestClient
from pyswarm.deploy.machines.interface import HOURS_PER_MONTH, DeployError, DesiredCluster, Price, PriceItem

_DISKS = ((32, "P4"), (64, "P6"), (128, "P10"), (256, "P15"), (512, "P20"), (1024, "P30"), (2048, "P40"))
"""A disk is billed as the smallest of these tiers that it fits in."""

_INCLUDED_RULES = 5
_HOURS = {"1 Hour": 1, "1/Hour": 1, "1/Month": HOURS_PER_MONTH}
_EXCLUSIONS = "Traffic, taxes, discounts and the few requests to key vaults and blobs are left out."


def stopped_price_of(rest: RestClient, config: AzureConfig, desired: DesiredCluster) -> Price:
    """Deallocated machines are free. Their disks, their static addresses and the load balancer are still billed."""
    return price_of(rest, config, desired, is_running=False)


def price_of(rest: RestClient, config: AzureConfig, desired: DesiredCluster, *, is_running: bool = True) -> Price:
    failures: list[str] = []

    @cache
    def rows(condition: str, region: str = config.region) -> Sequence[Any]:
        if failures:
            return ()
        query = f"armRegionName eq '{region}' and priceType eq 'Consumption' and {condition}"
        # Each query matches a handful of rows, and a page holds a thousand.
        url = f"{rest.endpoints.prices}/api/retail/prices?$filter={quote(query)}"
        try:
            return at(rest.send("GET", url, retries=1).checked("read prices").json, "Items") or ()
        except DeployError as error:
            failures.append(error.message)
            return ()

    def machine(role: str, size: str, count: int, *, is_spot: bool) -> PriceItem:
        matches = rows(f"serviceName eq 'Virtual Machines' and armSkuName eq '{size}'")
        what = f"{role}, {size}" + (", spot" if is_spot else "")
        return PriceItem(what, count, _hourly([row for row in matches if _is_linux(row, is_spot=is_spot)]))

    def disk(what: str, gib: int, count: int) -> PriceItem:
        tier = next(tier for max_gib, tier in _DISKS if gib <= max_gib)
        matches = rows(f"productName eq 'Premium SSD Managed Disks' and meterName eq '{tier} LRS Disk'")
        return PriceItem(f"{what}, {gib} GiB ({tier})", count, _hourly(matches))

    def balancer(what: str, meter: str, count: int) -> PriceItem:
        condition = f"serviceName eq 'Load Balancer' and meterName eq 'Standard {meter} LB Rules and Outbound Rules'"
        # Most regions have no price of their own.
        return PriceItem(what, count, _hourly(rows(condition) or rows(condition, "Global")) if count else None)

    balancers = int(config.access.has_load_balancer)
    nodes = desired.managers + desired.workers
    items = []
    if is_running:
        items += [
            machine("manager", config.manager_size, desired.managers, is_spot=False),
            machine("worker", config.worker_size, desired.workers, is_spot=config.is_spot),
        ]
    items += [
        disk("disk of a node", config.disk_gib, nodes),
        disk("system disk of a manager", MANAGER_SYSTEM_GIB, desired.managers),
        PriceItem("public address", nodes + balancers, _hourly(rows("meterName eq 'Standard IPv4 Static Public IP'"))),
        balancer("load balancer", "Included", balancers),
        balancer("further port of the load balancer", "Overage", max(config.balancing_rules - _INCLUDED_RULES, 0)),
    ]
    source = f"No prices: {failures[0]}." if failures else f"Azure's retail prices for {config.region}."
    return Price(tuple(item for item in items if item.count), f"{source} {_EXCLUSIONS}")


def _is_linux(row: Any, *, is_spot: bool) -> bool:
    """Whether a row is for Linux VMs, rather than Windows, Cloud Services or low-priority Batch of the same size."""
    product, sku = str(at(row, "productName")), str(at(row, "skuName"))
    is_other = "Windows" in product or "CloudServices" in product.replace(" ", "") or sku.endswith(" Low Priority")
    return not is_other and sku.endswith(" Spot") == is_spot


def _hourly(rows: Sequence[Any]) -> float | None:
    """Return None unless the rows agree on one price. Rows with an end date count only if there are no others."""
    current = [row for row in rows if not at(row, "effectiveEndDate")] or rows
    prices = {
        float(row["retailPrice"]) / _HOURS[row["unitOfMeasure"]]
        for row in current
        if at(row, "unitOfMeasure") in _HOURS and at(row, "currencyCode") == "USD" and at(row, "retailPrice")
    }
    return prices.pop() if len(prices) == 1 else None
