"""Validate the labels that say who may connect to a port (pure). A mistake in one must not leave a port open."""

from collections.abc import Iterator
from itertools import combinations

from pyswarm.common.specs.port_access import (
    LABEL_PREFIX,
    Access,
    format_targets,
    labelled_targets,
    parse_port_list,
    target_of,
)
from pyswarm.proto.errors import InvalidArgument, Problem
from pyswarm.proto.model.spec import ServiceSpec, containers_of, uses_host_network

_ENTRIES_MAX = 200
_LABELS = {access.label: access for access in Access}


def port_label_problems(spec: ServiceSpec) -> Iterator[Problem]:
    for container in containers_of(spec.task_template):
        for key in filter(_is_port_label, container.labels):
            yield Problem(
                f"{key[:80]} is a label of the container, where it has no effect",
                "Make it a label of the service: put it under deploy.labels, or use --label.",
            )

    problems = [problem for key in filter(_is_port_label, spec.labels) for problem in _label_problems(spec, key)]
    yield from problems or _contradictions(spec)


def _is_port_label(key: str) -> bool:
    """Also matches the singular, so that this slip is refused."""
    return key.startswith(LABEL_PREFIX.removesuffix("s."))


def _label_problems(spec: ServiceSpec, key: str) -> Iterator[Problem]:
    if key not in _LABELS:
        yield Problem(f"the label {key[:80]} is unknown", f"Use {', '.join(_LABELS)}.")
        return
    try:
        entries = parse_port_list(spec.labels[key])
    except InvalidArgument as error:
        yield Problem(f"label {key}: {error.message}", error.remedy)
        return

    # `compose run` keeps a service's labels, and replaces its ports.
    ports = spec.endpoint_spec.ports if spec.task_template.one_off is None else ()
    if len(entries) > _ENTRIES_MAX:
        yield Problem(f"label {key} has more than {_ENTRIES_MAX} entries", "Combine them in ranges: 7000-7005.")
    elif entries and _LABELS[key] is not Access.PUBLIC and uses_host_network(spec.task_template):
        yield Problem(
            f"label {key} cannot restrict a service on the host's network, whose program opens its ports itself",
            "Publish the port instead of using that network, or remove the label and use the nodes' firewall.",
        )
    elif ports and (unused := next((entry for entry in entries if not any(map(entry.covers, ports))), None)):
        yield Problem(
            f"label {key} lists {unused.text}, which is not the target of a published port",
            f"List ports inside the container, or remove the entry. The targets are "
            f"{format_targets(map(target_of, ports))[:200]}.",
        )


def _contradictions(spec: ServiceSpec) -> Iterator[Problem]:
    labelled = {access: labelled_targets(spec, access) for access in Access if access.label in spec.labels}
    for first, second in combinations(labelled, 2):
        if both := labelled[first] & labelled[second]:
            address = " The address 0.0.0.0 in front of a port sets the first." if first is Access.PUBLIC else ""
            yield Problem(
                f"port {format_targets(both)[:200]} is both {first} and {second}",
                f"Remove it from the label {first.label} or {second.label}.{address}",
            )
