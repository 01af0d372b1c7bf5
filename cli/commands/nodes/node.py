"""`pyswarm node …`: the group and `ls`."""

from collections.abc import Sequence

from pyswarm.cli.client.control import connect
from pyswarm.cli.client.run import run_query
from pyswarm.cli.command_classes import CommandGroup
from pyswarm.cli.commands import pass_settings
from pyswarm.cli.commands.shared import (
    echo_list,
    echo_warnings,
    filter_option,
    format_option,
    parse_filters,
    quiet_option,
)
from pyswarm.cli.lazy_group import Heading, Lazy
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.nodes import node_columns, node_row, node_warnings
from pyswarm.cli.view.cluster.unreachable_managers import unreachable_manager_warnings
from pyswarm.cli.view.filters import filter_nodes
from pyswarm.common.concurrency.deferred_loop import await_both
from pyswarm.proto.model.objects import Node

NODE_FILTERS = ("id", "name", "role", "membership", "node.label", "label")
_CHOICES = {"role": ("worker", "manager"), "membership": ("accepted", "pending")}
_LAZY = {
    "reboot": Lazy(".nodes.reboot:reboot", "Drain, reboot and restore nodes, one at a time."),
    "stats": Lazy(".monitoring.usage:node_stats", "Display the resource usage of all or the named nodes."),
    "update": Lazy(".nodes.update:update", "Update a node's availability, role or labels."),
    "promote": Lazy(".nodes.update:promote", "Promote one or more workers to managers."),
    "demote": Lazy(".nodes.update:demote", "Demote one or more managers to workers."),
    "rm": Lazy(".nodes.update:remove", "Remove nodes that have left, and revoke their certificates."),
    "inspect": Lazy(".nodes.inspect:inspect", "Display detailed information on one or more nodes."),
    "ps": Lazy(".services.ps:node_ps", "List the tasks on one or more nodes."),
}


node = CommandGroup(
    "node",
    lazy=_LAZY,
    headings=[Heading("Commands", "ls ps inspect stats update reboot promote demote rm")],
    help="Manage the cluster's nodes.",
)


@node.command("ls", help="List nodes.")
@filter_option
@format_option
@quiet_option
@pass_settings
def list_nodes(settings: Settings, filters: Sequence[str], format_: str, quiet: bool) -> None:
    criteria = parse_filters(filters, NODE_FILTERS, choices=_CHOICES)

    async def find() -> tuple[str, str, list[Node]]:
        async with connect(settings) as client:
            info, nodes = await await_both(client.info, client.nodes)
            return info.node_id, info.leader_addr, filter_nodes(nodes, criteria)

    self_id, leader_addr, nodes = run_query(find())
    echo_list([node_row(n, self_id=self_id) for n in nodes], node_columns(nodes), format_=format_, quiet=quiet)
    echo_warnings([*unreachable_manager_warnings(nodes, leader_addr), *node_warnings(nodes)])
