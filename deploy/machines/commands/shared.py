"""Helpers shared by the `pyswarm deploy` commands: flags, the confirmation prompt, and the table of machines."""

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import click

from pyswarm.cli.commands.confirmation import InScript, NoAnswer, ask
from pyswarm.cli.commands.shared import echo_list
from pyswarm.cli.flags.types import TIMEOUT
from pyswarm.cli.view.table import Row, column
from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.artefacts import artefact_of
from pyswarm.deploy.machines.interface import Artefact, DeployError
from pyswarm.deploy.machines.steps.cluster_state import ClusterState, Member
from pyswarm.deploy.machines.steps.deployment import Deployment, Interaction
from pyswarm.deploy.machines.steps.firewall import describe_open_ports

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

_CONTROLS = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
_WARNINGS_MAX = 10
_COLUMNS = (
    column("MACHINE", "Machine"),
    column("ROLE", "Role"),
    column("ADDRESS", "Address"),
    column("PUBLIC ADDRESS", "PublicAddress"),
    column("ZONE", "Zone"),
    column("SIZE", "Size"),
    column("HOSTNAME", "Hostname"),
    column("VERSION", "Version"),
    column("STATUS", "Status"),
)


def _positive(_context: click.Context, _option: click.Parameter, seconds: float) -> float:
    if seconds <= 0:
        raise click.BadParameter("must be greater than 0")
    return seconds


name_option: Decorator = click.option("--name", metavar="NAME", help="Deployment name, if there are several.")
yes_option: Decorator = click.option("-y", "--yes", is_flag=True, help="Do not prompt for confirmation.")
dry_run_option: Decorator = click.option("--dry-run", is_flag=True, help="Check, and print what would be done.")
package_option: Decorator = click.option("--package", metavar="FILE|URL", help="The .deb or tarball for the nodes.")
sha256_option: Decorator = click.option(
    "--sha256", default="", metavar="HEX", help="Package checksum; required for a URL."
)
timeout_option: Decorator = click.option(
    "--timeout",
    type=TIMEOUT,
    default="15m",
    callback=_positive,
    help="Give up after this long without progress (15m).",
)


def example(arguments: str) -> str:
    return f"\b\nExample:\n  pyswarm deploy {arguments}"


def strip_control_characters(text: str) -> str:
    """Remove control characters, with which a machine's console output could control the user's terminal."""
    return _CONTROLS.sub("", text)


def echo_progress(text: str) -> None:
    click.echo(strip_control_characters(text), err=True)


@contextmanager
def requiring_answer() -> Iterator[None]:
    """Unlike Docker's commands, `deploy` exits with status 1 if a question is not answered."""
    try:
        yield
    except NoAnswer as error:
        raise DeployError(error.problem.message, remedy=error.problem.remedy) from None


def interaction_of(*, yes: bool = False, timeout: float = Interaction.timeout_seconds) -> Interaction:
    def confirm(question: str) -> None:
        with requiring_answer():
            if not (yes or ask(question, in_script=InScript.READ_ANSWER)):
                raise DeployError("nothing was changed", remedy="")

    return Interaction(echo_progress, confirm, timeout, read_unlock_key=cache(_read_unlock_key))


def _read_unlock_key() -> str:
    if sys.stdin.isatty():
        return str(click.prompt("The managers are locked. Enter the unlock key", hide_input=True, err=True))
    if key := sys.stdin.readline().strip():
        return key
    raise DeployError(
        "the machines run, but the managers are locked",
        remedy="Run `pyswarm deploy start` on a terminal, or with the unlock key on standard input.",
    )


def open_deployment(name: str | None) -> Deployment:
    return Deployment(records.existing(name), interaction_of())


def artefact_from_flags(package: str | None, sha256: str) -> Artefact | None:
    if package is None and sha256:
        raise click.UsageError("--sha256 requires --package.")
    return None if package is None else artefact_of(package, sha256)


def echo_cluster_state(
    cluster_state: ClusterState, *, load_balancer: str = "", format_: str = "", quiet: bool = False
) -> None:
    """Print the table, then the `load_balancer` address. With --format, the address is a field of each row."""
    is_known = not cluster_state.query_error
    rows = [{**_row(member, is_known=is_known), "LoadBalancer": load_balancer} for member in cluster_state.members]
    columns = [col for col in _COLUMNS if format_ or not rows or any(row[col.key] for row in rows)]
    echo_list(rows, columns, format_=format_, quiet=quiet, id_key="Machine")
    if load_balancer and not (format_ or quiet):
        click.echo(f"\nLoad balancer: {strip_control_characters(load_balancer)}")
    warnings = [f"{m.machine.id}: {problem}" for m in cluster_state.members if m.node for problem in m.node.problems]
    warnings += [
        f"node {n.hostname} ({n.id}, {n.state}) is not on any machine of this deployment"
        for n in cluster_state.unmatched_nodes
    ]
    for warning in warnings[:_WARNINGS_MAX]:
        echo_progress(f"Warning: {warning}")
    if len(warnings) > _WARNINGS_MAX:
        echo_progress(f"Warning: and {len(warnings) - _WARNINGS_MAX} more")


def echo_open_ports(deployment: Deployment) -> None:
    """Print to standard error, because scripts may read the table of machines."""
    for line in describe_open_ports(deployment):
        echo_progress(line)


def _row(member: Member, *, is_known: bool) -> Row:
    machine, node = member.machine, member.node
    status = member.not_ready_reason or "ready"
    if node is not None and node.availability != "active":
        status += f", {node.availability}"
    return {
        "Machine": machine.id,
        "Role": "leader" if node and node.is_leader else str(machine.role),
        "Address": machine.address,
        "PublicAddress": machine.public_address,
        "Zone": machine.zone,
        "Size": f"{machine.size} (spot)" if machine.is_spot else machine.size,
        "State": str(machine.state),
        "NodeID": node.id if node else "",
        "Hostname": node.hostname if node else "",
        "Version": node.version if node else "",
        "Ready": member.is_ready,
        "Status": status if is_known else f"the machine is {machine.state}",
    }
