"""Decide whether an account can launch a set of machines, and give every reason why not.

No I/O: account.py reads the facts. The proposal and the preflight checks both judge with `refusals`.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from pyswarm.deploy.machines.interface import DeployError

ACADEMY_REGIONS = ("us-east-1", "us-west-2")
ACADEMY_PROFILE = "LabInstanceProfile"
# No API reports the rules of AWS Academy's Learner Lab. It enforces some of them by terminating instances.
_ACADEMY_SIZES = ("nano", "micro", "small", "medium", "large")
_ACADEMY_INSTANCES_MAX = 9
_ACADEMY_DISK_GIB_MAX = 100
_MEMORY_MIB_MIN = 1024
_STANDARD_FAMILY = re.compile(r"(?:[acdhimrtz]|im|is)[0-9]")


@dataclass(frozen=True, kw_only=True)
class InstanceType:
    vcpus: int
    memory_mib: int
    architecture: str
    """`amd64` or `arm64`; empty for any other."""
    zones: frozenset[str]


@dataclass(frozen=True, kw_only=True)
class ServiceQuota:
    service: str
    code: str
    what: str
    limit: float
    used: int


@dataclass(frozen=True, kw_only=True)
class AccountFacts:
    region: str
    instance_types: Mapping[str, InstanceType]
    """Of the types that were looked up, those that the region offers."""
    is_academy: bool = False
    instances: int = 0
    """Including stopped ones, which AWS Academy starts with each session."""
    free_plan_sizes: Mapping[str, str] | None = None
    """The architecture of each type that the free plan launches, smallest first. None on any other plan."""
    vcpu_quotas: Mapping[bool, ServiceQuota] = field(default_factory=dict)
    """Keyed by whether they are for spot instances. An unknown quota is absent."""
    warnings: tuple[str, ...] = ()
    """What could not be read."""


@dataclass(frozen=True, kw_only=True)
class Launch:
    """The machines to add."""

    architecture: str
    manager_size: str
    worker_sizes: tuple[str, ...]
    managers: int
    workers: int
    is_spot: bool = False
    disk_gib: int = 0
    zones: tuple[str, ...] = ()
    """Those of an existing stack; empty if any will do."""

    @property
    def sizes(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((self.manager_size, *self.worker_sizes)))


def refusals(facts: AccountFacts, launch: Launch) -> list[DeployError]:
    return [*setting_refusals(facts, launch), *count_refusals(facts, launch)]


def setting_refusals(facts: AccountFacts, launch: Launch) -> Iterator[DeployError]:
    """Yield the reasons that fewer machines would not remove."""
    offered = {size: facts.instance_types[size] for size in launch.sizes if size in facts.instance_types}
    zones = {size: offered[size].zones if size in offered else frozenset[str]() for size in launch.sizes}
    yield from zone_refusals(zones, region=facts.region, required=launch.zones)
    for size, instance_type in offered.items():
        if instance_type.architecture != launch.architecture:
            yield DeployError(
                f"the package is for {launch.architecture}, but {size} has a different CPU architecture",
                remedy="Choose another instance type, or pass the package for its architecture.",
            )
        if instance_type.memory_mib < _MEMORY_MIB_MIN:
            yield DeployError(f"{size} has less than 1 GiB of memory", remedy="Choose a larger instance type.")
    if facts.free_plan_sizes is not None:
        yield from _free_plan_refusals(facts.free_plan_sizes, launch)
    if facts.is_academy:
        yield from _academy_refusals(facts.region, launch)


def count_refusals(facts: AccountFacts, launch: Launch) -> Iterator[DeployError]:
    machines = launch.managers + launch.workers
    # Nine instances of the allowed sizes cannot exceed its other limit, 32 vCPUs.
    if facts.is_academy and machines and facts.instances + machines > _ACADEMY_INSTANCES_MAX:
        yield DeployError(
            f"AWS Academy allows {_ACADEMY_INSTANCES_MAX} instances in a region and terminates the excess: "
            f"{facts.instances} exist and {machines} more are needed",
            remedy="Pass fewer --managers or --workers. Stopped instances count, because each session starts them.",
        )
    needed: Counter[bool] = Counter()
    needed[False] += launch.managers * _quota_vcpus(facts, launch.manager_size)
    # If a group cannot launch its first size, it tries the others.
    needed[launch.is_spot] += launch.workers * min(_quota_vcpus(facts, size) for size in launch.worker_sizes)
    for is_spot, quota in facts.vcpu_quotas.items():
        yield from quota_refusals(quota, needed[is_spot], region=facts.region)


def quota_refusals(quota: ServiceQuota, needed: int, *, region: str) -> Iterator[DeployError]:
    if needed and quota.used + needed > quota.limit:
        yield DeployError(
            f"quota exceeded: {quota.limit:g} {quota.what} are allowed in {region}, "
            f"{quota.used} are in use and {needed} more are needed",
            remedy=(
                "Use fewer, or request a higher quota: `aws service-quotas request-service-quota-increase "
                f"--region {region} --service-code {quota.service} --quota-code {quota.code} --desired-value "
                f"{quota.used + needed}`."
            ),
        )


def zone_refusals(
    zones_by_size: Mapping[str, frozenset[str]], *, region: str, required: Sequence[str] = ()
) -> Iterator[DeployError]:
    remedy = f"Choose other instance types; `aws ec2 describe-instance-type-offerings --region {region}` lists them."
    for size, zones in zones_by_size.items():
        if not zones:
            yield DeployError(f"instance type {size} is not available in {region}", remedy=remedy)
        elif missing := set(required) - zones:
            yield DeployError(f"{size} is not available in the cluster's zone {min(missing)}", remedy=remedy)
    if all(zones_by_size.values()) and not frozenset.intersection(*zones_by_size.values()):
        yield DeployError(f"no zone of {region} offers all of {', '.join(zones_by_size)}", remedy=remedy)


def is_standard(size: str) -> bool:
    """Return whether the type counts against the vCPU quota of the standard families. The others have their own."""
    return _STANDARD_FAMILY.match(size) is not None


def _quota_vcpus(facts: AccountFacts, size: str) -> int:
    return facts.instance_types[size].vcpus if size in facts.instance_types and is_standard(size) else 0


def _free_plan_refusals(eligible: Mapping[str, str], launch: Launch) -> Iterator[DeployError]:
    sizes = launch.sizes if launch.workers else (launch.manager_size,)
    if refused := [size for size in sizes if size not in eligible]:
        names = [size for size, architecture in eligible.items() if architecture == launch.architecture]
        choose = f"Set --manager-size and --worker-size to one of {', '.join(names)}, or upgrade"
        yield DeployError(
            f"the account is on AWS's free plan, which cannot launch {', '.join(refused)}",
            remedy=f"{choose if names else 'Upgrade'} the account to the paid plan.",
        )


def _academy_refusals(region: str, launch: Launch) -> Iterator[DeployError]:
    if region not in ACADEMY_REGIONS:
        yield DeployError(
            f"AWS Academy does not allow the region {region}", remedy=f"Set --region to {' or '.join(ACADEMY_REGIONS)}."
        )
    if refused := [size for size in launch.sizes if size.partition(".")[2] not in _ACADEMY_SIZES]:
        yield DeployError(
            f"AWS Academy does not allow {', '.join(refused)}", remedy="Choose a size up to large, such as t3.large."
        )
    if launch.is_spot:
        yield DeployError("AWS Academy does not allow spot machines", remedy="Pass --no-spot.")
    if launch.disk_gib > _ACADEMY_DISK_GIB_MAX:
        yield DeployError(
            f"AWS Academy does not allow disks of {launch.disk_gib} GiB",
            remedy=f"Set --disk-size to at most {_ACADEMY_DISK_GIB_MAX}.",
        )
