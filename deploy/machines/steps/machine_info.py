"""Parse a machine's properties from the output of `scripts/inspect.sh`, and check whether a package fits it. No I/O."""

import json
import re
from dataclasses import dataclass

from pyswarm.deploy.machines.interface import ARCHITECTURES, Artefact, DeployError
from pyswarm.deploy.package.bundle.targets import MIN_GLIBC

UNREADABLE = "unreadable"
"""Used as the cluster id if the node's record is damaged."""


@dataclass(frozen=True)
class MachineInfo:
    system: str = "Linux"
    processor: str = ""
    architecture: str = ""
    """Debian's name for the architecture; empty without apt."""
    pythons: tuple[str, ...] = ()
    """The paths of its interpreters of version 3.9 or later."""
    kind: str = ""
    """How pyswarm is installed: deb, tarball, or neither."""
    version: str = ""
    owner: str = ""
    installed: str = ""
    """The checksum of the package that `deploy` installed, and the resulting version."""
    cluster_id: str = ""
    is_manager: bool = False
    glibc: str = ""
    node_id: str = ""
    advertised: str = ""
    """The DNS name or address that its node advertises."""
    lacks_btrfs_progs: bool = False

    def has(self, artefact: Artefact) -> bool:
        return self.installed == f"{artefact.sha256} {self.version}"


def parse_machine_info(output: str) -> MachineInfo:
    """Parse `key=value` lines. Lines printed by the user's login scripts are ignored."""
    fields = {key: value.strip() for key, _, value in (line.partition("=") for line in output.splitlines())}
    try:
        node = json.loads(fields.get("node", '{"cluster_id": "", "role": ""}'))
        cluster_id, role = str(node["cluster_id"]), node["role"]
    except (ValueError, KeyError, TypeError, RecursionError):
        node, cluster_id, role = {}, UNREADABLE, ""
    return MachineInfo(
        system=fields.get("system", ""),
        processor=fields.get("processor", ""),
        architecture=fields.get("architecture", ""),
        pythons=tuple(fields.get("pythons", "").split()),
        kind=fields.get("kind", ""),
        version=fields.get("version", ""),
        owner=fields.get("owner", ""),
        installed=fields.get("installed", ""),
        cluster_id=cluster_id,
        is_manager=role == "manager",
        glibc=fields.get("glibc", ""),
        node_id=str(node.get("node_id", "")),
        advertised=str(node.get("advertise_name") or node.get("advertise_addr", "")),
        lacks_btrfs_progs=fields.get("btrfs") == "missing",
    )


def kind_of(artefact: Artefact) -> str:
    return "deb" if artefact.is_deb else "tarball"


def check_package_fits(machine: str, info: MachineInfo, artefact: Artefact) -> None:
    """Raise if the package cannot be installed there. The installer checks the architecture of a renamed file."""
    if info.system != "Linux":
        raise DeployError(f"{machine} runs {info.system or 'no known system'}", remedy="Nodes need Linux.")
    if artefact.is_deb and not info.architecture:
        raise DeployError(f"{machine} has no apt, so it cannot install a .deb", remedy="Pass the tarball as --package.")
    if info.kind not in ("", kind_of(artefact)):
        raise DeployError(
            f"{machine} has pyswarm from the {info.kind}, and switching the package type would stop its containers",
            remedy=f"Pass the {info.kind} as --package.",
        )
    processor = info.architecture if artefact.is_deb else info.processor
    if artefact.architecture not in ("", ARCHITECTURES.get(processor)):
        raise DeployError(
            f"the package is for {artefact.architecture}, and {machine} is {processor}",
            remedy="There are packages for amd64 (x86_64) and arm64 (aarch64). All machines of a deployment use one.",
        )
    if _version_key(info.glibc) < _version_key(MIN_GLIBC):
        raise DeployError(
            f"the package needs glibc {MIN_GLIBC} or later, but {machine} has {info.glibc or 'another C library'}",
            remedy="Use Debian 12, Ubuntu 22.04, Amazon Linux 2023, the RHEL 9 family, or a later release.",
        )


def _version_key(version: str) -> list[int]:
    return [int(number) for number in re.findall("[0-9]{1,6}", version)[:2]]
