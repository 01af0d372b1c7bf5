"""Convert the options and the desired state to template parameters, and validate them without AWS calls. No I/O."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network

from pyswarm.common.values.cloud_registries import CloudRegistry, parse_cloud_registry
from pyswarm.common.values.firewall_ports import FirewallPorts, FirewallRule
from pyswarm.deploy.aws.slots import PORT_SLOTS, values_of
from pyswarm.deploy.machines.cloud_options import (
    Access,
    access_of,
    auto_replaces,
    check_key_type,
    os_of,
    parse_ports,
    registries_of,
    stop_after_seconds,
)
from pyswarm.deploy.machines.interface import Artefact, DeployError, DesiredCluster, Options
from pyswarm.deploy.machines.port_sources import reserved_ports_in

CLUSTER_TAG = "pyswarm:cluster"
ROLE_TAG = "pyswarm:role"
MANAGER_ROOT_GIB = 10
"""The size of a manager's root disk. It must match cluster.yaml."""
IMMUTABLE_PARAMETERS = (
    "SshPublicKey", "Image", "RootDevice", "Network", "InstanceProfile", "FunctionRole", "Zone1", "Zone2", "Zone3",
)  # fmt: skip
"""Parameters that keep their initial value: changing one would replace the machines' infrastructure."""


@dataclass(frozen=True)
class System:
    image: str
    """The public SSM parameter that names the newest image, with Debian's or EC2's name for the architecture."""
    root_device: str
    user: str
    has_apt: bool = True


EC2_ARCHITECTURES = {"amd64": "x86_64", "arm64": "arm64"}
DEFAULT_SYSTEM = "debian-12"
_UBUNTU = "/aws/service/canonical/ubuntu/server/"
SYSTEMS = {
    "debian-12": System("/aws/service/debian/release/12/latest/{debian}", "/dev/xvda", "admin"),
    "debian-13": System("/aws/service/debian/release/13/latest/{debian}", "/dev/xvda", "admin"),
    "ubuntu-22.04": System(_UBUNTU + "22.04/stable/current/{debian}/hvm/ebs-gp2/ami-id", "/dev/sda1", "ubuntu"),
    "ubuntu-24.04": System(_UBUNTU + "24.04/stable/current/{debian}/hvm/ebs-gp3/ami-id", "/dev/sda1", "ubuntu"),
    "ubuntu-26.04": System(_UBUNTU + "26.04/stable/current/{debian}/hvm/ebs-gp3/ami-id", "/dev/sda1", "ubuntu"),
    "amazon-linux-2023": System(
        "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-6.12-{ec2}", "/dev/xvda", "ec2-user", has_apt=False
    ),
}
DEFAULT_SIZES = {"amd64": "t3.medium", "arm64": "t4g.medium"}
_SLOTS = {"admin-from": 4, "publish": PORT_SLOTS, "publish-from": 4, "worker-size": 4}
"""How many numbered parameters the template has for each repeatable option."""
_INGRESS_SLOTS = 12
"""A security group holds 60 rules by default. The template's others count as 39 at most, a prefix list's as 4 each."""
_SSH_PORT = 22
_SIZE = re.compile(r"[a-z0-9-]{1,30}\.[a-z0-9-]{1,30}")
_INSTANCE_PROFILE = re.compile(r"[A-Za-z0-9_+=,.@-]{0,128}")
_NETWORK = re.compile(r"(10\.(?:[1-9]?[0-9]|1[01][0-9]|12[0-7]))\.0\.0/16")
_URL = re.compile(r"https?://[A-Za-z0-9._~:/?#@!&()*+,;=%-]+|s3://[a-z0-9.-]+/[A-Za-z0-9._~/+=-]+")
"""The template's AllowedPattern: the URL is inserted unescaped into JSON and into a policy."""


@dataclass(frozen=True)
class AwsConfig:
    access: Access
    system: System
    processor: str
    manager_size: str
    worker_sizes: tuple[str, ...]
    is_spot: bool
    disk_gib: int
    network: str
    registries: tuple[CloudRegistry, ...] = ()
    auto_replaces: bool = False
    stop_after_seconds: int = 0
    instance_profile: str = ""

    @property
    def image(self) -> str:
        return self.system.image.format(debian=self.processor, ec2=EC2_ARCHITECTURES[self.processor])

    @property
    def sizes(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((self.manager_size, *self.worker_sizes)))


def stack_name(deployment: str) -> str:
    return f"pyswarm-{deployment}"


def artefact_of(desired: DesiredCluster) -> Artefact:
    assert desired.artefact is not None, "the provider needs a package"
    return desired.artefact


def parse_config(options: Options, artefact: Artefact, *, stack_image: str = "") -> AwsConfig:
    """`stack_image` is the image parameter of an existing stack, which keeps its system whatever the package."""
    if artefact.url and not _URL.fullmatch(artefact.url):
        raise DeployError("the package URL contains unsupported characters", remedy="Pass a local file instead.")
    processor = artefact.architecture or "amd64"
    manager_size = options.text("manager-size") or DEFAULT_SIZES[processor]
    worker_sizes = tuple(dict.fromkeys(options.texts("worker-size"))) or (DEFAULT_SIZES[processor],)
    for size in (manager_size, *worker_sizes):
        if not _SIZE.fullmatch(size):
            raise DeployError(
                f"invalid instance type {size[:80]!r}", remedy="Use a name such as t3.medium or m7i.large."
            )
    disk = options.text("disk-size")
    if not (re.fullmatch("[0-9]{2,5}", disk) and 10 <= int(disk) <= 16384):
        raise DeployError(f"invalid --disk-size {disk[:80]!r}", remedy="Use a number of GiB from 10 to 16384.")
    if (network := _NETWORK.fullmatch(options.text("network"))) is None:
        raise DeployError(
            f"invalid --network {options.text('network')[:80]!r}",
            remedy="Use a range from 10.0.0.0/16 to 10.127.0.0/16. Containers use 10.128.0.0/9.",
        )
    system = _system(_chosen_system(options, stack_image), artefact)
    access = access_of(options)
    _check_template_limits(access, worker_sizes)
    registries = tuple(map(_registry, registries_of(options)))
    if not _INSTANCE_PROFILE.fullmatch(profile := options.text("instance-profile")):
        raise DeployError(
            f"invalid --instance-profile {profile[:80]!r}", remedy="Pass its name, such as LabInstanceProfile."
        )
    check_stop_after(options, has_spot=options.is_set("spot"))
    return AwsConfig(
        access,
        system,
        processor,
        manager_size,
        worker_sizes,
        options.is_set("spot"),
        int(disk),
        network[1],
        registries,
        auto_replaces=auto_replaces(options),
        stop_after_seconds=stop_after_seconds(options),
        instance_profile=profile,
    )


def check_stop_after(options: Options, *, has_spot: bool) -> None:
    """Raise if a machine that powers itself off would be deleted."""
    if not stop_after_seconds(options):
        return
    if has_spot:
        raise DeployError(
            "--stop-after would delete the spot workers and their disks, because AWS cannot stop them",
            remedy="Pass --stop-after never, or use --no-spot and remove any existing spot workers first.",
        )
    if auto_replaces(options):
        raise DeployError(
            "--stop-after would delete the machines and their disks, because this deployment replaces stopped machines",
            remedy="Pass --no-auto-replace, or --stop-after never.",
        )


def check_update(config: AwsConfig, parameters: Mapping[str, str]) -> None:
    """Raise if the stack that has these parameters cannot be changed to `config`."""
    if parameters["Image"] != config.image:
        raise DeployError(
            f"the package is for {config.image}, and the machines have {parameters['Image']}",
            remedy="Pass the package for their CPU architecture.",
        )
    # The machines' timers are removed only after the stack's update, and `up` may be interrupted in between.
    if config.auto_replaces and parameters.get("StopAfterSeconds", "0") != "0":
        raise DeployError(
            "--auto-replace would delete the machines, because they are still set to stop themselves",
            remedy="Run `up` with only --stop-after never first.",
        )


def _chosen_system(options: Options, stack_image: str) -> str:
    chosen, system, current = os_of(options, SYSTEMS), options.text("system"), _system_name(stack_image)
    fixed = system or current
    # `--os ubuntu` agrees with any version of Ubuntu.
    if chosen and fixed and options.text("os").lower() not in (fixed, fixed.partition("-")[0]):
        raise DeployError(
            f"--os {options.text('os')} conflicts with the deployment's system, {fixed[:80]}",
            remedy="Leave out --os. Another system needs a new deployment." if current else "Leave out --system.",
        )
    return fixed or chosen


def _registry(host: str) -> CloudRegistry:
    registry = parse_cloud_registry(host)
    if registry.cloud != "aws":
        raise DeployError(
            f"machines on AWS have no identity for the registry {host}",
            remedy="Pass ACCOUNT.dkr.ecr.REGION.amazonaws.com. For other registries use `pyswarm login`.",
        )
    return registry


def _system(name: str, artefact: Artefact) -> System:
    name = name or DEFAULT_SYSTEM
    if name not in SYSTEMS:
        raise DeployError(f"unknown --system {name[:80]!r}", remedy=f"Use one of {', '.join(SYSTEMS)}.")
    if artefact.is_deb and not SYSTEMS[name].has_apt:
        raise DeployError(f"{name} has no apt, so it cannot install a .deb", remedy="Pass the tarball as --package.")
    return SYSTEMS[name]


def _system_name(image: str) -> str:
    return next((name for name, system in SYSTEMS.items() if image.startswith(system.image.partition("{")[0])), "")


def _check_template_limits(access: Access, worker_sizes: Sequence[str]) -> None:
    lists = (access.admin_from, access.published, access.publish_from, worker_sizes)
    for (option, limit), values in zip(_SLOTS.items(), lists, strict=True):
        if len(values) > limit:
            raise DeployError(
                f"--{option} is given {len(values)} times, and the template allows at most {limit}",
                remedy="Pass fewer values: combine addresses into a CIDR block, or ports into a range.",
            )
    if (count := len(_ingress_rules(access))) > _INGRESS_SLOTS:
        raise DeployError(
            f"--publish lists {count} sources after @ in all, and the template allows at most {_INGRESS_SLOTS}",
            remedy="Combine addresses into a CIDR block, or give the sources that ports share as --publish-from.",
        )
    for ports in access.published:
        if reserved := reserved_ports_in(ports):
            raise DeployError(
                f"--publish {ports} would open {reserved[0]}, which is reserved for ssh or cluster traffic",
                remedy="Publish the ports below and above it as separate ranges.",
            )
        if access.has_load_balancer and ports.first != ports.last:
            raise DeployError(
                f"a Network Load Balancer forwards single ports, not the range {ports}",
                remedy=f"Give --publish for each port, up to {PORT_SLOTS} times, or pass --no-load-balancer.",
            )


def parameters_of(config: AwsConfig, desired: DesiredCluster, *, package_url: str) -> dict[str, str]:
    """Return the parameters that may change during a stack's lifetime."""
    access = config.access
    return {
        "Package": package_url,
        "PackageSha256": artefact_of(desired).sha256,
        "Managers": str(desired.managers),
        "Workers": str(desired.workers),
        "ManagerSize": config.manager_size,
        "Spot": str(config.is_spot).lower(),
        "AutoReplace": str(config.auto_replaces).lower(),
        "StopAfterSeconds": str(config.stop_after_seconds),
        "DiskGiB": str(config.disk_gib),
        **_numbered("WorkerSize", config.worker_sizes, _SLOTS["worker-size"]),
        **source_parameters_of(access, with_publish_from=True),
        **_numbered("Publish", [str(item) for item in access.shared_ports], _SLOTS["publish"]),
        **_numbered("Ingress", _ingress_rules(access), _INGRESS_SLOTS),
        **_numbered("Listener", _listeners(access), PORT_SLOTS),
        "Registries": ",".join(item.host for item in config.registries),
        "Repositories": ",".join(dict.fromkeys(map(_repositories_arn, config.registries))),
    }


def source_parameters_of(access: Access, *, with_publish_from: bool) -> dict[str, str]:
    """Return the parameters that say which addresses may connect."""
    _check_template_limits(access, ())
    parameters = _numbered("AdminFrom", access.admin_from, _SLOTS["admin-from"])
    if with_publish_from:
        parameters |= _numbered("PublishFrom", access.publish_from, _SLOTS["publish-from"])
    return parameters


def published_rules_of(parameters: Mapping[str, str]) -> list[FirewallRule]:
    """Return the rules of a stack with these parameters."""
    shared_sources = values_of("PublishFrom", parameters)
    sources = {parse_ports(text): list(shared_sources) for text in values_of("Publish", parameters)}
    for text in values_of("Ingress", parameters):
        protocol, first, last, source = text.split(",")
        sources.setdefault(FirewallPorts(int(first), int(last), protocol), []).append(source)
    return sorted(FirewallRule(ports, tuple(networks)) for ports, networks in sources.items())


def _ingress_rules(access: Access) -> list[str]:
    return [
        f"{ports.protocol},{ports.first},{ports.last},{source}"
        for ports, sources in access.own_rules
        for source in sources
    ]


def _listeners(access: Access) -> list[str]:
    """Return PORT/PROTOCOL/HEALTH-CHECK-PORT for each port number.

    AWS has no UDP health checks, so a UDP-only port is checked through the ssh port.
    """
    protocols: dict[int, list[str]] = {}
    for ports in access.published if access.has_load_balancer else ():
        protocols.setdefault(ports.first, []).append(ports.protocol.upper())
    return [
        f"{port}/{'_'.join(sorted(names))}/{port if 'TCP' in names else _SSH_PORT}" for port, names in protocols.items()
    ]


def _repositories_arn(registry: CloudRegistry) -> str:
    region = registry.region
    partition = "aws-cn" if region.startswith("cn-") else "aws-us-gov" if region.startswith("us-gov-") else "aws"
    return f"arn:{partition}:ecr:{region}:{registry.name}:repository/*"


def immutable_parameters_of(
    config: AwsConfig, *, zones: Sequence[str], public_key: str, function_role: str = ""
) -> dict[str, str]:
    """Return the `IMMUTABLE_PARAMETERS`. With fewer than three zones, some zones get two subnets."""
    check_key_type(public_key, "EC2")
    return {
        "SshPublicKey": public_key,
        "Image": config.image,
        "RootDevice": config.system.root_device,
        "Network": config.network,
        "InstanceProfile": config.instance_profile,
        "FunctionRole": function_role,
        **_numbered("Zone", [zones[index % len(zones)] for index in range(3)], 3),
    }


def _numbered(name: str, values: Sequence[str], slots: int) -> dict[str, str]:
    return {f"{name}{index + 1}": values[index] if index < len(values) else "" for index in range(slots)}


def zones_of(parameters: Mapping[str, str]) -> tuple[str, ...]:
    return tuple(sorted({value for key, value in parameters.items() if key.startswith("Zone")}))


def user_of(image: str) -> str:
    """Return the login user of the image that this parameter names."""
    return SYSTEMS[_system_name(image) or DEFAULT_SYSTEM].user


def replacement_warnings(config: AwsConfig, desired: DesiredCluster) -> list[str]:
    """Return the ways in which AWS may delete a disk without a command."""
    warnings = []
    if config.auto_replaces:
        warnings.append(
            "AWS replaces a machine that stops or fails, and deletes its volumes. To keep them, run "
            f"`pyswarm deploy up aws --name {desired.name} --no-auto-replace`."
        )
    if config.auto_replaces and desired.managers == 1:
        warnings.append("the cluster is lost if its only manager is stopped or fails, because AWS then replaces it.")
    if config.is_spot and desired.workers:
        warnings.append(
            "AWS may reclaim a spot worker with two minutes' notice, and deletes its volumes. Keep data on the "
            "managers (`node.role == manager`), or back it up. `deploy stop` cannot stop spot workers."
            + ("" if config.auto_replaces else " A reclaimed worker is replaced only by the next `deploy up`.")
        )
    return warnings


def access_warnings(access: Access, *, own_address: IPv4Address | None) -> list[str]:
    networks = [IPv4Network(network) for network in access.admin_from]
    if any(network.prefixlen == 0 for network in networks):
        return ["ssh is open to the whole internet. Set --admin-from to your own address."]
    if own_address is not None and not any(own_address in network for network in networks):
        return [f"ssh is blocked for your public address {own_address}: add --admin-from {own_address}."]
    if own_address is None and all(network.is_private for network in networks):
        return ["--admin-from lists no public address, but this command connects over the internet."]
    return []
