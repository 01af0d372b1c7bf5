"""The manual's table of methods: what it says, and what the protocol's options say it should."""

from importlib import import_module
from typing import NamedTuple

from google.protobuf.descriptor import MethodDescriptor
from lib.source_checks.source import ROOT

from pyswarm.common.rpc.access import rule_of
from pyswarm.proto.model.states import Role

PAGE = ROOT / "docs/contributing/internal-interfaces.md"
HEADER = "| service | methods | no certificate | worker | manager | root's socket | lowest user role | scoped users |"
ALL = "all"

OTHER_DAEMONS = (
    "Builder",
    "LayerExchange",
    "Local",
    "LocalNetworks",
    "NodeLogs",
    "Runtime",
    "VolumeData",
    "VolumePeer",
)
"""Services that a manager does not have. Its gate may admit a call to them, which then fails."""


class Access(NamedTuple):
    """The cells of a row, after the methods: "yes", "", or for `user` a role."""

    anonymous: str
    worker: str
    manager: str
    local: str
    user: str
    scoped: str


def every_method() -> list[MethodDescriptor]:
    files = sorted(p.stem for p in (ROOT / "proto" / "v1").glob("*.proto"))
    return [
        method
        for stem in files
        for service in import_module(f"pyswarm.proto.v1.{stem}_pb2").DESCRIPTOR.services_by_name.values()
        for method in service.methods
    ]


def path_of(method: MethodDescriptor) -> str:
    return f"/{method.containing_service.full_name}/{method.name}"


def documented_lines() -> list[str]:
    lines = PAGE.read_text().partition(HEADER + "\n")[2].partition("\n\n")[0]
    return lines.splitlines()[1:]


def documented_access() -> dict[str, Access]:
    """Return what the page says, by the path of each method."""
    cells = {}
    for line in documented_lines():
        service, names, *access = (cell.strip() for cell in line.strip("|").split("|"))
        cells |= {(service, name): Access(*access) for name in names.split(", ")}
    return {
        path_of(method): cells.get((service, method.name)) or cells[service, ALL]
        for method in every_method()
        for service in [method.containing_service.name]
    }


def declared_lines() -> list[str]:
    """Return one row for the methods of each service that share their access."""
    services: dict[str, dict[Access, list[str]]] = {}
    for method in every_method():
        rule = rule_of(path_of(method))
        flags = (rule.anonymous, Role.WORKER in rule.roles, Role.MANAGER in rule.roles, rule.local)
        user = rule.user.name.lower() if rule.user else ""
        access = Access._make([*("yes" * flag for flag in flags), user, "yes" * rule.scoped])
        services.setdefault(method.containing_service.name, {}).setdefault(access, []).append(method.name)
    return [
        f"| {' | '.join((service, ', '.join(names) if len(rows) > 1 else ALL, *access))} |"
        for service, rows in sorted(services.items())
        for access, names in rows.items()
    ]
