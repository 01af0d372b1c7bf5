"""Print a task list, for `node ps`, `service ps` and `stack ps`."""

from pyswarm.cli.commands.shared import echo_list
from pyswarm.cli.records import TaskList
from pyswarm.cli.view.services.tasks import TASK_COLUMNS, filter_tasks, task_rows
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.docker_api.filters import Filters

TASK_FILTERS = ("id", "name", "label", "node", "desired-state")


def echo_tasks(
    tasks: TaskList,
    filters: Filters,
    *,
    format_: str,
    quiet: bool,
    no_trunc: bool,
    no_resolve: bool,
) -> None:
    matching = filter_tasks(tasks, filters)
    rows = task_rows(matching, now=SYSTEM_CLOCK.now(), no_trunc=no_trunc, no_resolve=no_resolve)
    echo_list(rows, TASK_COLUMNS, format_=format_, quiet=quiet)
