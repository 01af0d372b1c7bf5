"""`pyswarm doctor`: check that this machine can be a node and can reach its managers."""

import json
from collections import Counter
from collections.abc import Sequence

import click

from pyswarm.cli.client.local.local_only import require_inside_node, require_local_node
from pyswarm.cli.client.run import run
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.doctor.alert_findings import alert_findings
from pyswarm.cli.doctor.backup_findings import (
    btrfs_findings,
    copy_findings,
    pool_findings,
    target_findings,
)
from pyswarm.cli.doctor.cluster_findings import connectivity_findings, node_findings
from pyswarm.cli.doctor.machine_findings import apparmor_findings, machine_findings
from pyswarm.cli.doctor.redundancy_findings import redundancy_findings
from pyswarm.cli.failure import EXIT_FAILURE
from pyswarm.cli.library.path_checks.facts import Finding
from pyswarm.cli.settings import Settings
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.node.addresses import with_port
from pyswarm.proto.errors import InvalidArgument


@click.command(
    cls=Command,
    help=(
        "Check this machine and its connectivity to the given managers (default: its own). Changes nothing; "
        "exits with status 1 on errors."
    ),
)
@click.option("--format", "format_", type=click.Choice(["json"]), help="Print each finding as a line of JSON")
@click.option("--strict", is_flag=True, help="Exit with status 1 on warnings, too")
@click.option(
    "--data-path-port",
    type=click.IntRange(1, 65534),
    metavar="PORT",
    help="The cluster's UDP data path port (default 4789)",
)
@click.option(
    "--manager-port",
    type=click.IntRange(1, 65534),
    metavar="PORT",
    help="The port that this machine will use as a manager (default 2377)",
)
@click.option("--raft-port", type=click.IntRange(1, 65535), metavar="PORT", help="The Raft port (default 7946)")
@click.argument("managers", metavar="[HOST[:PORT]...]", nargs=-1)
@pass_settings
def doctor(
    settings: Settings,
    format_: str | None,
    strict: bool,
    data_path_port: int | None,
    manager_port: int | None,
    raft_port: int | None,
    managers: Sequence[str],
) -> None:
    require_inside_node(settings, "`pyswarm doctor`")
    require_local_node(settings)
    remotes = list(dict.fromkeys(map(with_port, managers)))
    if any(int(remote.rpartition(":")[2]) >= 65535 for remote in remotes):
        raise InvalidArgument(
            "a manager's port must be below 65535: it also uses the next port", remedy="Check the port."
        )
    from pyswarm.cli.doctor.probe_node import gather_facts  # it cannot be imported on macOS or Windows

    facts = run(
        gather_facts(settings, remotes, data_path_port=data_path_port, manager_port=manager_port, raft_port=raft_port)
    )
    findings = [*machine_findings(facts), *apparmor_findings(facts.apparmor)]
    findings += [*node_findings(facts), *connectivity_findings(facts)]
    findings += pool_findings(facts.pool)
    findings += alert_findings(facts, now=SYSTEM_CLOCK.now())
    findings += copy_findings(facts.backups, now=SYSTEM_CLOCK.now())
    findings += target_findings(facts.backups)
    findings += btrfs_findings(facts.backups, facts.nodes_without_btrfs)
    findings += redundancy_findings(facts.single_points)
    levels = Counter(finding.level for finding in findings)
    for finding in findings:
        click.echo(_as_json(finding) if format_ else _as_text(finding))
    if not format_:
        click.echo(f"\nErrors: {levels['error']}, warnings: {levels['warning']}")
    if levels["error"] or (strict and levels["warning"]):
        raise SystemExit(EXIT_FAILURE)


def _as_json(finding: Finding) -> str:
    return json.dumps({name.capitalize(): value for name, value in finding._asdict().items()})


def _as_text(finding: Finding) -> str:
    lines = [*finding.message.splitlines(), *finding.remedy.splitlines()]
    return f"{finding.level:<8} {finding.check:<11} " + f"\n{'':21}".join(lines)
