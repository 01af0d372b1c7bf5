"""`pyswarm audit`: show who changed what, and what was refused."""

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run
from pyswarm.cli.client.security.audit import list_audit_records
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_stderr
from pyswarm.cli.flags.since import parse_since
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.audit import HEADER, record_lines
from pyswarm.common.audit_record import parse_line
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.printable import escape_line
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.v1 import audit_pb2 as pb

_TIME_HELP = "a timestamp (2026-01-02T13:23:37Z) or relative time (42m)"


@click.command(
    cls=Command,
    help=(
        "Show who changed what, and what was refused, oldest first. The logs of all reachable managers are merged; "
        "missing records and unreachable managers are reported on standard error. Needs an admin."
    ),
)
@click.option("--since", default="", metavar="TIME", help=f"Show records since {_TIME_HELP}")
@click.option("--until", default="", metavar="TIME", help=f"Show records until {_TIME_HELP}")
@click.option("--user", default="", metavar="NAME", help="Show only the records of this user, or of root")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new records")
@click.option(
    "--format", "format_", type=click.Choice(["table", "json"]), default="table", help="Print a table, or JSON lines"
)
@pass_settings
def audit(settings: Settings, since: str, until: str, user: str, follow: bool, format_: str) -> None:
    now = SYSTEM_CLOCK.now()
    audit_filter = pb.AuditFilter(since=parse_since(since, now=now), until=parse_since(until, now=now), user=user)
    if 0 < audit_filter.until < audit_filter.since:
        raise InvalidArgument(f"--until {until} is before --since {since}", remedy="Swap them.")
    run(_print_records(settings, audit_filter, follow=follow, as_json=format_ == "json"))


async def _print_records(settings: Settings, audit_filter: pb.AuditFilter, *, follow: bool, as_json: bool) -> None:
    # The header is printed only after the first response, so that a refused request prints nothing but its error.
    lines = [] if as_json else [HEADER]
    async with connect(settings) as client:
        async for response in list_audit_records(client.channel, audit_filter, follow=follow):
            for line in response.records:
                lines += [escape_line(line.decode(errors="replace"))] if as_json else _table_lines(line)
            if lines:
                click.echo("\n".join(lines))
                lines = []
            for warning in response.warnings:
                echo_stderr(f"Warning: {escape_line(warning)}")


def _table_lines(line: bytes) -> list[str]:
    record = parse_line(line)
    return [escape_line(line.decode(errors="replace"))] if record is None else record_lines(record)
