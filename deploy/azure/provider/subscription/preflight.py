"""Check a deployment against its subscription before anything is created, and report all problems at once."""

from collections.abc import Mapping
from typing import Any

from pyswarm.deploy.azure.provider import customizations, eviction, load_balancer, registries, scale_sets, stop_role
from pyswarm.deploy.azure.provider.config import AzureConfig
from pyswarm.deploy.azure.provider.errors import at
from pyswarm.deploy.azure.provider.group import ResourceGroup
from pyswarm.deploy.azure.provider.subscription import capacity, facts, restrictions
from pyswarm.deploy.azure.provider.subscription.restrictions import Subscription
from pyswarm.deploy.machines.interface import DataLossWarning, DeployError, DesiredCluster, Role
from pyswarm.deploy.machines.refusals import collecting, raise_all


def check(group: ResourceGroup, config: AzureConfig, desired: DesiredCluster) -> list[str]:
    """Raise one error with every reason why the deployment would fail. Return warnings."""
    assert desired.artefact is not None
    account, regions = facts.read(group.rest, group.subscription_id), facts.regions(group)
    policies, warnings = facts.region_policies(group)
    refusals: list[DeployError] = []
    with collecting(refusals):
        restrictions.check_active(account)
    with collecting(refusals):
        warnings += restrictions.check_region(config.region, regions, policies)
    with collecting(refusals):
        if group.check(config.region) is None:
            warnings += facts.check_permissions(group)
    if config.stop_after_seconds:
        with collecting(refusals):
            warnings += stop_role.check_permission(group)
    if unregistered := facts.unregistered(group):
        warnings.append(
            f"the subscription is not registered for {', '.join(unregistered)} yet. `up` registers it, which is "
            "free, and checks sizes and quotas before it creates anything"
        )
    elif config.region in regions:
        with collecting(refusals):
            warnings += _check_resources(group, account, config, desired, refusals)
    raise_all(refusals)
    return warnings


def check_after_registration(group: ResourceGroup, config: AzureConfig, desired: DesiredCluster) -> list[str]:
    """By now the record holds a proposal that had to guess the quota, and `up` proposes only without a record."""
    try:
        return check(group, config, desired)
    except DeployError as error:
        if group.region():
            raise
        raise DeployError(
            error.message,
            remedy=f"{error.remedy}\nNothing was created, and the quota is known now. For a proposal that fits it, run "
            f"`pyswarm deploy down --name {group.cluster}`, and then this command again.",
        ) from error


def _check_resources(
    group: ResourceGroup,
    account: Subscription,
    config: AzureConfig,
    desired: DesiredCluster,
    refusals: list[DeployError],
) -> list[str]:
    """Run the checks that need registered resource providers, and return warnings."""
    assert desired.artefact is not None
    existing, address = scale_sets.scale_sets(group), load_balancer.address(group)
    with collecting(refusals):
        _check_immutable_settings(config, existing)
    with collecting(refusals):
        customizations.parameters(group, existing)
    with collecting(refusals):
        registries.check_permission(group, registries.changes(group, config.registries).missing)
    with collecting(refusals):
        eviction.check(group, config)
    missing = {role: desired.counts[role] - int(at(existing.get(role), "sku", "capacity") or 0) for role in Role}
    resized = {role for role, vmss in existing.items() if at(vmss, "sku", "name") != config.size_of(role)}
    new = {role: max(count, 0) for role, count in missing.items() if count > 0 or role in resized}
    addresses = sum(new.values()) + (config.access.has_load_balancer and not address)
    warnings: list[str] = []
    if new or addresses:
        region, warnings = facts.capacity_in(group, account, config.region)
        for role in new:
            with collecting(refusals):
                capacity.check_size(region, config, role, artefact=desired.artefact)
        with collecting(refusals):
            capacity.check_quota(region, config, new, addresses=addresses)
    if address and not config.access.has_load_balancer:
        warnings.append(DataLossWarning(f"the load balancer is deleted, and its address {address} is released"))
    return warnings


def _check_immutable_settings(config: AzureConfig, existing: Mapping[Role, Any]) -> None:
    """Raise if the options change a scale set property that is immutable in Azure."""
    alternative = "or create a new cluster under another --name"
    for role, scale_set in existing.items():
        zones = tuple(sorted(at(scale_set, "zones") or ()))
        if zones != config.zones:
            raise DeployError(
                "the zones of a scale set cannot be changed",
                remedy=f"Pass --zones {','.join(zones) or 'none'}, {alternative}.",
            )
        image = at(scale_set, "properties", "virtualMachineProfile", "storageProfile", "imageReference")
        if at(image, "offer") and not config.image.lower().startswith(
            f"{image['publisher']}:{image['offer']}:".lower()
        ):
            urn = ":".join(image[part] for part in ("publisher", "offer", "sku", "version"))
            raise DeployError(
                "the operating system of a scale set cannot be changed",
                remedy=f"Pass --os '' --image {urn}, {alternative}.",
            )
        is_spot = at(scale_set, "properties", "virtualMachineProfile", "priority") == "Spot"
        if role is Role.WORKER and is_spot != config.is_spot:
            raise DeployError(
                f"the workers are {'' if is_spot else 'not '}spot machines, and that cannot be changed",
                remedy=f"Pass {'--spot' if is_spot else '--no-spot'}, {alternative}.",
            )
