"""`pyswarm service …`: the group. Each command is imported when it is used."""

from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.lazy_group import Heading, Lazy

_LAZY = {
    "create": Lazy(".services.create:create", "Create a new service and wait until its tasks are running."),
    "attach": Lazy(".tasks.attach:attach", "Attach standard input, output and error to a running task."),
    "cp": Lazy(".tasks.cp:copy", "Copy files between this machine and a task on any node."),
    "exec": Lazy(".tasks.exec:execute", "Execute a command in a running task on any node."),
    "port-forward": Lazy(
        ".tasks.port_forward:port_forward", "Forward local TCP ports to a task on any node, until Ctrl-C."
    ),
    "top": Lazy(".tasks.top:top", "Display the running processes of a task on any node."),
    "logs": Lazy(".services.logs:logs", "Fetch the logs of a service or task."),
    "rebalance": Lazy(".services.rebalance:rebalance", "Spread the tasks of services evenly over their nodes."),
    "restart": Lazy(".services.changes:restart", "Replace a service's tasks, or run a job again."),
    "rollback": Lazy(".services.changes:rollback", "Revert a service to its previous configuration."),
    "scale": Lazy(".services.changes:scale", "Scale one or more replicated services."),
    "update": Lazy(".services.update:update", "Update a service and wait for it to converge."),
    "ls": Lazy(".services.ls:list_services", "List services."),
    "ps": Lazy(".services.ps:ps", "List the tasks of one or more services."),
    "stats": Lazy(".monitoring.usage:service_stats", "Display the resource usage of services."),
    "inspect": Lazy(".services.inspect:inspect", "Display detailed information on one or more services."),
    "rm": Lazy(".services.remove:remove", "Remove one or more services."),
}
_HEADINGS = (
    Heading("Inspect services", "ls ps logs inspect stats"),
    Heading("Change services", "create update scale restart rollback rebalance rm"),
    Heading("Work with a running task", "exec cp port-forward top attach"),
)


service = CommandGroup(
    "service",
    lazy=_LAZY,
    headings=_HEADINGS,
    help="Manage services: containers, called tasks, that the cluster keeps running.",
)
