"""Estimate a cluster's cost from AWS's price list and current spot prices. Missing prices are reported as unknown."""

import json
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime

from pyswarm.deploy.aws.api import AwsApi
from pyswarm.deploy.aws.config import MANAGER_ROOT_GIB, AwsConfig
from pyswarm.deploy.machines.interface import HOURS_PER_MONTH, DeployError, DesiredCluster, Price, PriceItem

_LINUX = {"operatingSystem": "Linux", "tenancy": "Shared", "preInstalledSw": "NA", "capacitystatus": "Used"}
_ZONES = 3
_NOTE = (
    "From AWS's price list, without tax and discounts. Excludes traffic between zones and to the internet, and "
    "surplus CPU credits of burstable (T) instances."
)


def price_of(api: AwsApi, config: AwsConfig, desired: DesiredCluster) -> Price:
    failures: list[str] = []

    def try_lookup(lookup: Callable[[], float | None]) -> float | None:
        try:
            return lookup()
        except DeployError as error:
            failures.append(error.message)
            return None

    def list_price(service: str, unit: str, usage: str, attributes: Mapping[str, str]) -> float | None:
        # After one failure to read the price list, skip the remaining items instead of waiting for each.
        return (
            None
            if failures
            else try_lookup(lambda: rate_in(_products(api, service, attributes), unit=unit, usage=usage))
        )

    def on_demand(size: str) -> float | None:
        return list_price("AmazonEC2", "Hrs", "BoxUsage", {**_LINUX, "instanceType": size})

    items = [PriceItem(f"managers, {config.manager_size}", desired.managers, on_demand(config.manager_size))]
    gib_month = list_price(
        "AmazonEC2", "GB-Mo", "VolumeUsage.gp3", {"volumeApiName": "gp3", "productFamily": "Storage"}
    )
    address = list_price("AmazonVPC", "Hrs", "PublicIPv4:InUseAddress", {"group": "VPCPublicIPv4Address"})
    if desired.workers and config.is_spot:
        what = f"spot workers, at the highest current price of {', '.join(config.worker_sizes)}"
        items.append(PriceItem(what, desired.workers, try_lookup(lambda: _highest_spot_price(api, config))))
    elif desired.workers:
        items.append(
            PriceItem(f"workers, {config.worker_sizes[0]}", desired.workers, on_demand(config.worker_sizes[0]))
        )
    machines = desired.managers + desired.workers
    gib = machines * config.disk_gib + desired.managers * MANAGER_ROOT_GIB
    items.append(PriceItem("GiB of disks, gp3", gib, None if gib_month is None else gib_month / HOURS_PER_MONTH))
    items.append(PriceItem("public addresses", machines, address))
    notes = [_NOTE]
    if config.access.has_load_balancer:
        hourly = list_price("AWSELB", "Hrs", "LoadBalancerUsage", {"productFamily": "Load Balancer-Network"})
        items.append(PriceItem("Network Load Balancer", 1, hourly))
        items.append(PriceItem("its public addresses, at most", _ZONES, address))
        notes.append("The load balancer also charges for capacity units, which depend on its traffic.")
    return Price(
        tuple(items), "\n".join([*notes, *(f"Some prices are unknown: {failure}" for failure in failures[:1])])
    )


def rate_in(products: Iterable[str], *, unit: str, usage: str) -> float | None:
    """Pure. Return the highest on-demand rate among the products whose usage type contains `usage`."""
    try:
        rates = [
            float(dimension["pricePerUnit"]["USD"])
            for product in map(json.loads, products)
            if usage in product["product"]["attributes"]["usagetype"]
            for term in product["terms"].get("OnDemand", {}).values()
            for dimension in term["priceDimensions"].values()
            if dimension["unit"] == unit
        ]
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise DeployError(f"the price list has an unexpected format ({error!r})", remedy="") from error
    return max(rates, default=0.0) or None


def _products(api: AwsApi, service: str, attributes: Mapping[str, str]) -> list[str]:
    terms = {**attributes, "regionCode": api.region}
    filters = [{"Type": "TERM_MATCH", "Field": field, "Value": value} for field, value in terms.items()]
    return list(api.paginate("pricing", "get_products", "PriceList", ServiceCode=service, Filters=filters))


def _highest_spot_price(api: AwsApi, config: AwsConfig) -> float | None:
    history = api.paginate(
        "ec2",
        "describe_spot_price_history",
        "SpotPriceHistory",
        InstanceTypes=list(config.worker_sizes),
        ProductDescriptions=["Linux/UNIX"],
        StartTime=datetime.now(UTC),
    )
    return max((float(entry["SpotPrice"]) for entry in history), default=None)
