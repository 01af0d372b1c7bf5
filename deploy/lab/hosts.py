"""The steps of `pyswarm lab add` and `pyswarm lab rm`, and what they tell the user."""

import os
import shlex

import click

from pyswarm.cli.contexts.labs import lab_command, uplink_status
from pyswarm.common.node.data_root import has_pool_files
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.machine import BOOT_UMASK, LabHost
from pyswarm.deploy.lab.steps import step
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths

_DEMOTION_SECONDS = 120.0


def add_host(lab: Lab, *, is_manager: bool, joins: bool) -> None:
    lab.lock_for_command()
    os.umask(BOOT_UMASK)
    name = lab.plan.free_host_name(is_manager=is_manager)
    join_arguments = lab.join_arguments(is_manager=is_manager)  # first, because this fails in a stopped lab

    with step(f"Booting {name}"):
        if not joins:
            lab.self_joining.add(name)
        lab.set_hosts([*lab.hosts, name])
        lab.host(name).can_reboot = True
        lab.boot(name).wait_for_runtime()

    if joins:
        with step("Joining the cluster") as report:
            lab.join(lab.host(name), report)
            lab.wait_for_nodes([name])
    _update_uplink(lab)

    if joins:
        click.echo(f"{name} is in the cluster")
    else:
        has_context = lab.uplink_files.load() is not None
        on_host = f"pyswarm --node {name}" if has_context else lab_command("exec", lab.directory, name, "pyswarm")
        click.echo(f"{name} is up, and in no cluster. To join:\n  {on_host} join {shlex.join(join_arguments)}")


def remove_host(lab: Lab, name: str, *, force: bool) -> None:
    """Take a host out of the cluster, and delete it. Without `force`, raises FailedPrecondition if it has volumes."""
    lab.lock_for_command()
    host = lab.host(name)
    if len(lab.hosts) == 1:
        remedy = f"`{lab_command('down', lab.directory)}` deletes the lab."
        raise FailedPrecondition(f"{name} is the lab's only host", remedy=remedy)
    if not force:
        _require_no_volumes(host)

    membership = host.membership
    nodes = {node["ID"]: node for node in lab.nodes()} if membership else {}
    if membership is not None and (node := nodes.get(membership.node_id)):
        if node["ManagerStatus"]:
            with step(f"Demoting {name}"):
                _demote(lab, membership.node_id)
        if node["Status"] == "Ready" and not force:
            with step(f"Draining {name}"):
                lab.manager_command("node", "update", "--availability=drain", "--wait", membership.node_id)
            _require_no_volumes(host)  # a task may have arrived before the drain
        lab.manager_command("node", "rm", "--force", membership.node_id)

    lab.set_hosts(lab.hosts.keys() - {name})
    _update_uplink(lab)
    click.echo(f"{name} is gone")


def _require_no_volumes(host: LabHost) -> None:
    paths = NodePaths(host.state)
    volumes = sorted(data.parent.name for data in paths.volumes.glob("*/_data"))
    if has_pool_files(paths.runtime):
        volumes.append("its pool of cluster volumes")
    if volumes:
        force = lab_command("rm", host.lab_directory, "--force", host.name)
        raise FailedPrecondition(
            f"host {host.name} was not removed, because that would delete its volumes: {', '.join(volumes)}",
            remedy=f"`pyswarm volume move` takes a service's volume to another host. To delete them: `{force}`.",
        )


def _demote(lab: Lab, node_id: str) -> None:
    """The managers refuse if it is the last one, or if the others would have no quorum."""

    def is_worker() -> bool:
        return not any(node["ID"] == node_id and node["ManagerStatus"] for node in lab.nodes())

    lab.manager_command("node", "demote", node_id)
    lab.wait_until(is_worker, "the node to stop being a manager", timeout_seconds=_DEMOTION_SECONDS)


def _update_uplink(lab: Lab) -> None:
    """Return once the uplink serves the lab's present hosts."""
    record = lab.uplink_files.load()
    if record is not None and record.daemon is not None and record.daemon.is_running:
        uplink_status(lab.directory, update_ports=True)
