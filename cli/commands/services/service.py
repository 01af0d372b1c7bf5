"""`pyswarm service …`: the group. Each command is imported when it is used."""

import click

from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.lazy_group import Lazy

_COMMANDS = "pyswarm.cli.commands"
_LAZY = {
    "create": Lazy(f"{_COMMANDS}.services.create:create", "Create a new service and wait until its tasks are running."),
    "attach": Lazy(
        f"{_COMMANDS}.tasks.attach:attach",
        "Attach local standard input, output, and error streams to a running task on any node.",
    ),
    "cp": Lazy(
        f"{_COMMANDS}.tasks.cp:copy", "Copy files/folders between a running task on any node and the local filesystem."
    ),
    "exec": Lazy(f"{_COMMANDS}.tasks.exec:execute", "Execute a command in a running task on any node."),
    "port-forward": Lazy(
        f"{_COMMANDS}.tasks.port_forward:port_forward", "Forward local TCP ports to a task on any node, until Ctrl-C."
    ),
    "top": Lazy(f"{_COMMANDS}.tasks.top:top", "Display the running processes of a task on any node."),
    "logs": Lazy(f"{_COMMANDS}.services.logs:logs", "Fetch the logs of a service or task."),
    "rebalance": Lazy(
        f"{_COMMANDS}.services.rebalance:rebalance",
        "Spread the tasks of services (default: all) evenly over their nodes.",
    ),
    "rollback": Lazy(f"{_COMMANDS}.services.update:rollback", "Revert a service to its previous configuration."),
    "scale": Lazy(f"{_COMMANDS}.services.update:scale", "Scale one or more replicated services."),
    "update": Lazy(f"{_COMMANDS}.services.update:update", "Update a service and wait for it to converge."),
    "ls": Lazy(f"{_COMMANDS}.services.ls:list_services", "List services."),
    "ps": Lazy(f"{_COMMANDS}.services.ps:ps", "List the tasks of one or more services."),
    "stats": Lazy(
        f"{_COMMANDS}.usage:service_stats",
        "Display the resource usage of all services, or of the tasks of the named ones.",
    ),
    "inspect": Lazy(f"{_COMMANDS}.services.inspect:inspect", "Display detailed information on one or more services."),
    "rm": Lazy(f"{_COMMANDS}.services.remove:remove", "Remove one or more services."),
}


@click.group(cls=CommandGroup, lazy=_LAZY, help="Manage services.")
def service() -> None:
    pass
