"""Options shared by all clouds, and their parsing: network access, ssh key, system and lifetime."""

import ipaddress
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path

from pyswarm.common.values.firewall_ports import EVERYONE, FirewallPorts, FirewallRule
from pyswarm.common.values.units import parse_long_duration
from pyswarm.deploy.machines.caller import DETECTED
from pyswarm.deploy.machines.interface import DeployError, Option, Options, ProviderContext
from pyswarm.deploy.machines.shells import SshShell
from pyswarm.proto.errors import InvalidArgument

AUTO_REPLACE_OPTION = Option(
    "auto-replace", "Let the cloud replace a failed or stopped machine, which deletes its volumes.", default="false"
)
CLOUD_OPTIONS = (
    Option(
        "admin-from", "Addresses allowed to use ssh. Default: yours, also after it changes.", "CIDR", is_repeated=True
    ),
    Option(
        "publish",
        "A port to open, and who may reach it: 443@0.0.0.0/0, 8000-8100, 53/udp.",
        "PORT[@CIDR,...]",
        is_repeated=True,
    ),
    Option("publish-from", "Who may reach the ports without @CIDR. Default: you.", "CIDR", is_repeated=True),
    Option("ssh-key", "The public key to log in with. Default: a new one.", "FILE", is_fixed=True),
    Option("spot", "Use spot machines as workers: cheaper, but they can be evicted at short notice."),
    Option("os", "Operating system: debian, ubuntu, or a version such as ubuntu-26.04.", "NAME"),
    Option("stop-after", "Stop the machines this long after each start, such as 4h; `never` turns it off.", "DURATION"),
    AUTO_REPLACE_OPTION,
)
LOAD_BALANCER_OPTION = Option("load-balancer", "Create a load balancer with a stable address for the --publish ports.")
REGISTRY_OPTION = Option(
    "registry",
    "A private registry of this cloud (ECR, ACR) that nodes pull from with their machine's identity.",
    "HOST",
    is_repeated=True,
)
UNSUPPORTED_REMEDIES = {
    LOAD_BALANCER_OPTION: "Every node serves the published ports: point your own load balancer or DNS name at them.",
    REGISTRY_OPTION: "Run `pyswarm login`, or deploy with --with-registry-auth.",
}
"""The remedy for each option, shown if the provider does not support it."""

PROPOSED = "proposed"
"""An entry in a deployment's options, set if `up` chose its place, key, admitted address or package."""
UNSAVED_KEY = "unsaved-ssh-key"
"""An entry in a new deployment's options: the generated public key, until it is written to the file `ssh-key`."""

_DEFAULT_VERSIONS = {"debian": "debian-12", "ubuntu": "ubuntu-24.04"}
# A shorter time could stop the machines before `up` has finished, or before the user can change it.
_STOP_AFTER_MIN_SECONDS = 30 * 60
_STOP_AFTER_MAX_SECONDS = 30 * 24 * 3600
_PORTS = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp))?")
_PUBLIC_KEY = re.compile(r"(?:ssh|ecdsa|sk)-[a-z0-9@.-]{1,60} [A-Za-z0-9+/]{40,4000}={0,2}(?= |$)")


@dataclass(frozen=True)
class Access:
    """`published` has all ports. Those without an entry in `own_rules` share the sources in `publish_from`."""

    admin_from: tuple[str, ...]
    published: tuple[FirewallPorts, ...]
    publish_from: tuple[str, ...]
    has_load_balancer: bool = False
    own_rules: tuple[FirewallRule, ...] = ()

    @property
    def shared_ports(self) -> tuple[FirewallPorts, ...]:
        own = {rule.ports for rule in self.own_rules}
        return tuple(ports for ports in self.published if ports not in own)

    @property
    def rules(self) -> tuple[FirewallRule, ...]:
        own = dict(self.own_rules)
        return tuple(FirewallRule(ports, own.get(ports, self.publish_from)) for ports in self.published)


def check_key_type(public_key: str, cloud: str) -> None:
    if not public_key.startswith(("ssh-ed25519 ", "ssh-rsa ")):
        raise DeployError(
            f"{cloud} does not support keys of type {public_key.partition(' ')[0]}",
            remedy="Create one with `ssh-keygen -t ed25519`.",
        )


def access_of(options: Options) -> Access:
    rules = [_rule(text) for text in options.texts("publish")]
    _check_overlaps(rules)
    access = Access(
        tuple(dict.fromkeys(_network(text, "admin-from") for text in options.texts("admin-from"))),
        tuple(dict.fromkeys(rule.ports for rule in rules)),
        tuple(dict.fromkeys(_network(text, "publish-from") for text in options.texts("publish-from"))),
        has_load_balancer=options.is_set(LOAD_BALANCER_OPTION.name),
        own_rules=tuple(dict.fromkeys(rule for rule in rules if rule.sources)),
    )
    if access.has_load_balancer and not access.published:
        raise DeployError(
            "--load-balancer has no port to forward",
            remedy="Add --publish PORT, or pass --no-load-balancer.",
        )
    if access.shared_ports and not access.publish_from:
        raise DeployError(
            "--publish does not specify who may connect", remedy="Add --publish-from CIDR; 0.0.0.0/0 allows all."
        )
    return access


def detected_publish_from(options: Options) -> tuple[str, ...]:
    """Return --publish-from if it is the caller's address, and nothing if the user gave it."""
    return access_of(options).publish_from if "publish-from" in options.texts(DETECTED) else ()


def registries_of(options: Options) -> tuple[str, ...]:
    """Return the hosts of --registry in lowercase. The provider checks that they are registries of its cloud."""
    return tuple(dict.fromkeys(text.lower() for text in options.texts(REGISTRY_OPTION.name)))


def os_of(options: Options, systems: Collection[str]) -> str:
    """Return the one of `systems` that --os names, such as `ubuntu-24.04`; "" without the option."""
    text = options.text("os").lower()
    system = _DEFAULT_VERSIONS.get(text, text)
    if system and system not in systems:
        raise DeployError(
            f"unknown --os {text[:80]!r}", remedy=f"Use one of {', '.join([*_DEFAULT_VERSIONS, *systems])}."
        )
    return system


def auto_replaces(options: Options) -> bool:
    """Return whether the cloud replaces failed machines. It does in deployments that predate the option."""
    return options.text(AUTO_REPLACE_OPTION.name) != "false"


def stop_after_seconds(options: Options) -> int:
    """Return how long the machines run after each start; 0 for no limit."""
    text = options.text("stop-after")
    if text in ("", "0", "never"):
        return 0
    invalid = DeployError(
        f"invalid --stop-after {text[:80]!r}", remedy="Use a duration from 30m to 30d, such as 4h, or `never`."
    )
    try:
        seconds = int(parse_long_duration(text))
    except InvalidArgument as error:
        raise invalid from error
    if not _STOP_AFTER_MIN_SECONDS <= seconds <= _STOP_AFTER_MAX_SECONDS:
        raise invalid
    return seconds


def _rule(text: str) -> FirewallRule:
    """Parse PORT[@CIDR,...]. Without the suffix, the rule has no sources."""
    ports, separator, networks = text.partition("@")
    if not separator:
        return FirewallRule(parse_ports(ports), ())
    if not _PORTS.fullmatch(ports) or any(misplaced in networks for misplaced in ("@", "/tcp", "/udp")):
        raise DeployError(
            f"invalid --publish {text!r}",
            remedy="Use PORT@CIDR,CIDR, such as 443@0.0.0.0/0 or 53/udp@203.0.113.7. Repeat --publish for each port.",
        )

    sources = {_network(network, "publish source") for network in networks.split(",")}
    if "0.0.0.0/32" in sources:
        raise DeployError(
            f"invalid --publish {text!r}: the address 0.0.0.0 admits nobody", remedy=f"For everyone, use {EVERYONE}."
        )
    return FirewallRule(parse_ports(ports), tuple(sorted(sources)))


def _check_overlaps(rules: Sequence[FirewallRule]) -> None:
    """A firewall admits whoever matches any rule, so the wider of two overlapping rules would silently win."""
    for one, other in combinations(rules, 2):
        if one.ports.overlaps(other.ports) and one.sources != other.sources:
            raise DeployError(
                f"--publish gives port {max(one.ports.first, other.ports.first)}/{one.ports.protocol} twice, with "
                "different sources",
                remedy="Give each port once, with all its sources: PORT@CIDR,CIDR. Split a range that contains it.",
            )


def _network(text: str, option: str) -> str:
    try:
        return str(ipaddress.IPv4Network(text))
    except ValueError as error:
        cause = "IPv6 is not supported" if text.count(":") > 1 else error
        raise DeployError(
            f"invalid --{option} {text!r}: {cause}",
            remedy=f"Use an IPv4 address or network: 203.0.113.7, 203.0.113.0/24, or {EVERYONE} for everyone.",
        ) from error


def parse_ports(text: str) -> FirewallPorts:
    if (match := _PORTS.fullmatch(text)) and 1 <= int(match[1]) <= int(match[2] or match[1]) <= 65535:
        return FirewallPorts(int(match[1]), int(match[2] or match[1]), match[3] or "tcp")
    raise DeployError(f"invalid --publish {text!r}", remedy="Use ports up to 65535, such as 443, 8000-8100 or 53/udp.")


def public_key_of(options: Options) -> str:
    """Return the type and the key, without the comment."""
    if unsaved := options.text(UNSAVED_KEY):
        return unsaved
    file = Path(options.text("ssh-key"))
    remedy = "Set --ssh-key to a file such as ~/.ssh/id_ed25519.pub; `ssh-keygen` creates one."
    try:
        match = _PUBLIC_KEY.match(file.read_text(errors="replace").strip())
    except OSError as error:
        raise DeployError(f"cannot read {file}: {error.strerror}", remedy=remedy) from error
    if match is None:
        raise DeployError(f"{file} is not an OpenSSH public key", remedy=remedy)
    return match[0]


def cloud_shell(context: ProviderContext, *, user: str, address: str, machine_id: str) -> SshShell:
    """Return the shell of a machine with an unknown host key, which is trusted on first use.

    Keys are stored by `machine_id`, which must never be reused, because clouds reuse addresses.
    """
    key = Path(context.options.text("ssh-key"))
    private = key.with_suffix("") if key.suffix == ".pub" and key.with_suffix("").exists() else key
    known_hosts = str(context.directory / "known_hosts").replace("%", "%%")
    options = [f'UserKnownHostsFile="{known_hosts}"', "StrictHostKeyChecking=accept-new", f"HostKeyAlias={machine_id}"]
    if key.parent == context.directory:
        options.append("IdentitiesOnly=yes")  # an agent's keys are offered first, and sshd allows only six attempts
    flags = ("-i", str(private), *(word for option in options for word in ("-o", option)))
    remedy = ""
    if "admin-from" in context.options.texts(DETECTED):
        remedy = f"If your address has changed, `pyswarm deploy start --name {context.name}` admits the new one."
    return SshShell(f"{user}@{address}", flags, firewall_remedy=remedy)
