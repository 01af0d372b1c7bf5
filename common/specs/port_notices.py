"""Tell users who can reach a service's published ports: in plans, after a write, and in alerts (pure)."""

from collections.abc import Iterable, Sequence
from typing import Final

from pyswarm.common.specs.port_access import (
    Access,
    access_of,
    format_targets,
    ports_left_open,
    private_by_default,
    target_of,
    usual_program,
)
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import PortConfig

_AUDIENCES: Final = {
    Access.PUBLIC: "everyone who can reach a node",
    Access.PRIVATE: "private addresses and the nodes only",
    Access.LOOPBACK: "the nodes' loopback only",
}


def describe_changed_access(stored: Service | None, written: Service) -> list[str]:
    """Return a line for each audience of the ports that a write publishes, opens or closes."""
    known = set(stored.ports) if stored is not None else set()
    changed = [port for port in written.ports if port not in known]
    by_default = set(private_by_default(written)) if changed else set()

    lines = []
    for access, audience in _AUDIENCES.items():
        if ports := [port for port in changed if access_of(port) is access and port not in by_default]:
            lines.append(f"{_subject(ports)} open to {audience}")
    if ports := [port for port in changed if port in by_default]:
        lines.append(f"{_explain_default(ports)}. For everyone, write 0.0.0.0: in front of it")
    return lines


def default_access_notices(stored: Service | None, written: Service) -> list[str]:
    """Return a notice if a write makes ports private that its user has said nothing about."""
    known = set(stored.ports) if stored is not None else set()
    ports = [port for port in private_by_default(written) if port not in known]
    if not ports:
        return []
    label = _label(Access.PUBLIC, ports)
    return [
        f"service {written.spec.name}: {_explain_default(ports)}. "
        f"For everyone, write 0.0.0.0: in front of it, or add the label {label}."
    ]


def docker_client_notices(service: Service) -> list[str]:
    """Docker's client drops a port's address, so its user may have written 0.0.0.0 or 127.0.0.1 in vain."""
    ports = private_by_default(service)
    if not ports:
        return []
    return [
        f"service {service.spec.name}: {_explain_default(ports)}. Docker's client does not send an address such as "
        f"0.0.0.0, so choose with a service label: {_label(Access.PUBLIC, ports)} for everyone, or "
        f"{_label(Access.PRIVATE, ports)} to keep this."
    ]


def describe_ports_left_open(service: Service) -> str:
    """Continue the phrase "from its next deploy on,"; "" if an upgrade has left no port open."""
    ports = ports_left_open(service)
    if not ports:
        return ""
    return f"{_subject(ports)} no longer open to everyone, unless it has the label {_label(Access.PUBLIC, ports)}"


def closing_command(service: Service) -> str:
    """Return the command that makes the ports private that an upgrade has left open. It restarts no task."""
    private = [port for port in service.ports if port.is_private]
    label = _label(Access.PRIVATE, [*private, *ports_left_open(service)])
    return f"pyswarm service update --label-add {label} {service.spec.name}"


def _explain_default(ports: Sequence[PortConfig]) -> str:
    programs = " and ".join(dict.fromkeys(map(usual_program, ports)))
    return f"{_subject(ports)} open to {_AUDIENCES[Access.PRIVATE]}, as is the default for {programs}"


def _subject(ports: Sequence[PortConfig]) -> str:
    """Name ports as their clients know them. One whose node has yet to choose a number goes by its target."""
    numbers = format_targets((port.published_port or port.target_port, port.protocol) for port in ports)
    return f"ports {numbers.replace(',', ', ')} are" if len(ports) > 1 else f"port {numbers} is"


def _label(access: Access, ports: Iterable[PortConfig]) -> str:
    return f"{access.label}={format_targets(map(target_of, ports))}"
