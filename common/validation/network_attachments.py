"""Validate the network attachments of a service, or of a manually connected container (pure).

The managers check whether the networks exist (manager/core/references/networks.py).
"""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from pyswarm.common.specs.replica_alias import without_condition
from pyswarm.common.template.placeholders import is_template, placeholder_names, substitute_placeholders
from pyswarm.common.values.ports import PORT_MAX
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.networks import BUILT_IN, HOST, INGRESS, NONE, NetworkReference, PortMapping
from pyswarm.proto.model.spec import ServiceSpec

NETWORKS_MAX: Final = 64
"""The limit for one container: each network needs an interface and an address in each of a service's tasks."""

ALIASES_MAX: Final = 256
"""The limit for one network: all aliases are sent to every node of the network."""

ALIAS_CHARACTERS_MAX: Final = 253
"""The longest DNS name (RFC 1035)."""

PORT_MAPPINGS_MAX: Final = 256

_TASK_ALIAS_SAMPLES: Final = dict.fromkeys(
    (
        ".Service.ID",
        ".Service.Name",
        ".Task.ID",
        ".Task.Name",
        ".Task.Slot",
        ".Task.Ordinal",
        ".Node.ID",
        ".Node.Hostname",
    ),
    "1",
)
"""The placeholders that managers fill in, each with its shortest value."""

_ALIAS = re.compile(r"[a-zA-Z0-9_-][a-zA-Z0-9_.-]*")


def reference_problems(spec: ServiceSpec) -> Iterator[Problem]:
    """Yield what is wrong with the networks that a service names."""
    references = spec.task_template.networks
    if len(references) > NETWORKS_MAX:
        yield Problem(f"too many networks: {len(references)}", f"Attach it to at most {NETWORKS_MAX}.")
        return
    names: set[str] = set()
    for reference in references:
        name = _name_of(reference)
        if not name:
            yield Problem("one of its networks has no name", "Give its name: `pyswarm network ls` lists the networks.")
        elif name.casefold() in names:
            yield Problem(f"network {name} is listed twice", "Name each network once, with all of its aliases.")
        elif name.casefold() == INGRESS:
            yield Problem(
                "a service cannot be attached to the ingress network",
                "Publish a port instead: every node accepts connections to it.",
            )
        elif name in BUILT_IN:
            yield from _built_in_problems(spec, reference)
        names.add(name.casefold())
        yield from _name_problems(reference)
        yield from _port_map_problems(reference.port_map)


def alias_problems(aliases: Sequence[str]) -> Iterator[Problem]:
    """Yield what is wrong with the aliases of a service or a container on one network."""
    if len(aliases) > ALIASES_MAX:
        yield _too_many_aliases(len(aliases))
        return
    for alias in aliases:
        if not _is_alias(alias):
            yield _invalid_alias(alias)


def _name_problems(reference: NetworkReference) -> Iterator[Problem]:
    task_aliases = tuple(map(without_condition, reference.task_aliases))
    lists = (reference.aliases, reference.ready_aliases, task_aliases)
    if (count := sum(map(len, lists))) > ALIASES_MAX:
        yield _too_many_aliases(count)
        return
    yield from alias_problems((*reference.aliases, *reference.ready_aliases))
    yield from _task_alias_problems(task_aliases)
    earlier: set[str] = set()
    for aliases in lists:
        names = set(map(str.lower, aliases))
        for name in sorted(names & earlier):
            yield Problem(
                f"the alias {name} would resolve in two ways",
                "List it in only one of aliases, ready_aliases and task_aliases.",
            )
        earlier |= names


def _too_many_aliases(count: int) -> Problem:
    return Problem(f"too many aliases on one network: {count}", f"Give at most {ALIASES_MAX}.")


def _task_alias_problems(aliases: Sequence[str]) -> Iterator[Problem]:
    for alias in aliases:
        if is_template(alias) or not _TASK_ALIAS_SAMPLES.keys() >= set(placeholder_names(alias)):
            yield Problem(
                f"the task alias {alias!r} has a placeholder that is not supported there",
                f"Valid placeholders in a task alias: {', '.join(_TASK_ALIAS_SAMPLES)}.",
            )
        elif not _is_alias(substitute_placeholders(alias, _TASK_ALIAS_SAMPLES)):
            yield _invalid_alias(alias)


def _is_alias(alias: str) -> bool:
    return len(alias) <= ALIAS_CHARACTERS_MAX and _ALIAS.fullmatch(alias) is not None and ".." not in alias


def _invalid_alias(alias: str) -> Problem:
    return Problem(
        f"the alias {alias!r} is not a valid DNS name",
        f"Use up to {ALIAS_CHARACTERS_MAX} letters, digits, dashes and underscores, separated by single dots.",
    )


def _port_map_problems(port_map: Sequence[PortMapping]) -> Iterator[Problem]:
    if len(port_map) > PORT_MAPPINGS_MAX:
        yield Problem(f"too many mapped ports on one network: {len(port_map)}", f"Map at most {PORT_MAPPINGS_MAX}.")
        return
    mapped: set[tuple[int, str]] = set()
    for mapping in port_map:
        label = f"port map {mapping.port}:{mapping.target_port}"
        if not (1 <= mapping.port <= PORT_MAX and 1 <= mapping.target_port <= PORT_MAX):
            yield Problem(f"{label}: a port is out of range", f"Ports are 1 to {PORT_MAX}.")
        if mapping.protocol not in ("", "tcp", "udp"):
            yield Problem(f"{label}: unknown protocol {mapping.protocol!r}", "Use tcp or udp, or omit it for both.")
        if (mapping.port, mapping.protocol) in mapped:
            yield Problem(f"port {mapping.port} is mapped twice", "Map each port once for each protocol.")
        mapped.add((mapping.port, mapping.protocol))


def _name_of(reference: NetworkReference) -> str:
    return reference.network_name or reference.network_id


def _built_in_problems(spec: ServiceSpec, reference: NetworkReference) -> Iterator[Problem]:
    name = _name_of(reference)
    if len(spec.task_template.networks) > 1:
        yield Problem(
            f"network {name} cannot be combined with other networks", f"Remove either {name} or all other networks."
        )
    if reference.aliases or reference.ready_aliases or reference.task_aliases:
        yield Problem(
            f"network {name} has no DNS, so it does not support aliases",
            "Remove them, or use a user-defined network: `pyswarm network create NAME`.",
        )
    if reference.port_map:
        yield Problem(
            f"network {name} does not support a port map",
            "Remove it, or use a user-defined network: `pyswarm network create NAME`.",
        )
    for key in spec.task_template.container_spec.sysctls if name == HOST else ():
        if key.startswith("net."):
            yield Problem(
                f"on network host the sysctl {key} would change the node itself", "Set it on the node, or leave it out."
            )
    if name == NONE and spec.endpoint_spec.ports:
        yield Problem("a task on network none cannot publish ports", "Remove the ports, or use another network.")
