"""`pyswarm alerts`: list what is wrong in the cluster now."""

from collections.abc import Iterable

import click

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.monitoring.alerts import list_alerts
from pyswarm.cli.client.run import query_with
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import echo_list, echo_warnings, format_option
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.alerts import ALERT_COLUMNS, alert_row, alerts_text, delivery_problem
from pyswarm.common.alerts.catalogue import CLUSTER, new_alert
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import NoLeader
from pyswarm.proto.v1.alerts_pb2 import AlertStatus


@click.command(
    cls=Command,
    help="List what is wrong in the cluster now, with each problem's cause and the next command. "
    "Exits with status 1 only if the problems cannot be listed.",
)
@format_option
@click.option("-q", "--quiet", is_flag=True, help="Only display IDs")
@pass_settings
def alerts(settings: Settings, format_: str, quiet: bool) -> None:

    try:
        response = query_with(connect(settings), lambda client: list_alerts(client.channel))
    except NoLeader:
        _echo_alerts([_no_leader_alert()], format_=format_, quiet=quiet)
        raise  # only a leader can detect the other problems
    _echo_alerts(response.alerts, format_=format_, quiet=quiet)
    echo_warnings("\n".join(delivery_problem(failure, SYSTEM_CLOCK.now())) for failure in response.failed_deliveries)


def _echo_alerts(statuses: Iterable[AlertStatus], *, format_: str, quiet: bool) -> None:
    rows = [alert_row(status, SYSTEM_CLOCK.now()) for status in statuses]
    if quiet or format_ not in ("", "table"):
        echo_list(rows, ALERT_COLUMNS, format_=format_, quiet=quiet)
    else:
        click.echo(alerts_text(rows))


def _no_leader_alert() -> AlertStatus:
    alert = new_alert("PyswarmNoLeader", CLUSTER)
    fields = ("rule", "subject_kind", "subject_id", "subject_name", "severity", "summary", "command")
    return AlertStatus(state="firing", **{field: getattr(alert, field) for field in fields})
