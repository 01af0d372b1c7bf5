"""What `pyswarm lab up` warns of in hosts that run, but not as the user may expect."""

from typing import Any

from pyswarm.cli.contexts.labs import lab_command
from pyswarm.common.node.settings_file import check_settings
from pyswarm.deploy.lab.lab import Lab, Report
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.paths import NodePaths
from pyswarm.proto.version import VERSION


def warn_of_hosts(lab: Lab, warn: Report) -> None:
    nodes = lab.nodes()
    _warn_of_invalid_settings(lab, warn)
    _warn_of_former_nodes(lab, nodes, warn)
    _warn_of_outdated_hosts(lab, nodes, warn)


def _warn_of_invalid_settings(lab: Lab, warn: Report) -> None:
    """A node with an invalid config.toml starts with its last valid settings, and only logs the errors."""
    for host in lab.hosts.values():
        try:
            check_settings(NodePaths(host.state))
        except InvalidArgument as error:
            remedy = f"Correct the file, and run `{_restart_command(lab)}`."
            warn(f"host {host.name} keeps its earlier settings: {error.message}\n{remedy}")


def _warn_of_former_nodes(lab: Lab, nodes: list[dict[str, Any]], warn: Report) -> None:
    """A host that has left joins as a new node, and services still look for their volumes on the former one."""
    for node in nodes:
        host = lab.hosts.get(node["Hostname"])
        if host is not None and host.membership is not None and host.membership.node_id != node["ID"]:
            warn(
                f"host {host.name} had left the cluster, and has joined it again as a new node\n"
                f"Remove its former entry: `pyswarm node rm --force {node['ID']}`. "
                "If a service waits for its volumes, `pyswarm why SERVICE` then shows how to reattach them."
            )


def _warn_of_outdated_hosts(lab: Lab, nodes: list[dict[str, Any]], warn: Report) -> None:
    """Hosts keep the code that they booted with, whatever `git pull` or an upgrade has installed since."""
    outdated = [
        node["Hostname"]
        for node in nodes
        if node["Status"] == "Ready" and (node["EngineVersion"] != VERSION or "RestartRequired" in node["Conditions"])
    ]
    if outdated:
        warn(
            f"these hosts still run the pyswarm that was installed when they booted: {', '.join(sorted(outdated))}\n"
            f"To upgrade them with their data, run `{_restart_command(lab)}`."
        )


def _restart_command(lab: Lab) -> str:
    return f"{lab_command('stop', lab.directory)} && {lab_command('up', lab.directory)}"
