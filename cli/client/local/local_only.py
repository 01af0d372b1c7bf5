"""Reject `--host` and contexts for commands that can only act on this machine: its daemons have no TCP listener.

The context of a lab is the exception: it selects one of the lab's hosts, whose unix sockets are on this machine.
"""

from typing import TYPE_CHECKING

from pyswarm.cli.settings import Settings
from pyswarm.common.platforms import require_linux
from pyswarm.proto.errors import FailedPrecondition, SwarmError, Unavailable

if TYPE_CHECKING:
    from pyswarm.cli.contexts.labs import SelectedHost
    from pyswarm.common.node.node_record import NodeRecord


def require_local_node(settings: Settings) -> None:
    """Raise FailedPrecondition if `--host` or a context is in use, and SwarmError if a lab's host is out of reach.

    Otherwise the command would act on the wrong machine: make this one leave its cluster, or remove its images.
    """
    if host := lab_host(settings):
        host.address()
        return
    if not settings.is_remote:
        require_linux()
    if settings.host:
        machine = settings.host.rpartition(":")[0] or settings.host
        raise FailedPrecondition(
            f"this command acts on the local machine, not on {settings.host}",
            remedy=f"Run it there, as with `ssh {machine} pyswarm …`, or leave out --host and PYSWARM_HOST.",
        )
    if settings.context is not None:
        settings.context.require_existing()
        raise FailedPrecondition(
            f"this command acts on the local machine, not on {settings.context}",
            remedy="Run it on a node of that cluster, as with `ssh NODE pyswarm …`. "
            "To act on this machine, begin the command with `pyswarm --context default`.",
        )


def reaches_node(settings: Settings) -> bool:
    """Whether the command can act on a node, and not only on the managers of a cluster."""
    if not settings.is_remote:
        return True
    if (host := lab_host(settings)) is None:
        return False
    try:
        host.address()
    except SwarmError:
        return False  # commands for the cluster must work without that host
    return True


def require_inside_node(settings: Settings, subject: str) -> None:
    """Raise FailedPrecondition for a lab's host, whose network and processes differ from this machine's."""
    if host := lab_host(settings):
        raise host.only_inside(subject)


def lab_host(settings: Settings) -> "SelectedHost | None":
    if settings.host or not settings.is_lab_host:
        return None
    from pyswarm.cli.contexts.labs import SelectedHost

    return SelectedHost(settings)


def require_own_runtime(settings: Settings) -> None:
    """Raise FailedPrecondition on a node that uses Docker Engine. Call this when the runtime's socket is missing."""
    try:
        node = own_node_record(settings)
    except (FailedPrecondition, Unavailable):
        return  # the caller goes on to report that the runtime is not running
    if node is not None and node.engine_address:
        raise FailedPrecondition(
            "this command needs pyswarm's own runtime, and this node uses Docker Engine instead",
            remedy="Use `docker` for this machine's containers, images, volumes and networks.",
        )


def own_node_record(settings: Settings) -> "NodeRecord | None":
    """Return this node's record, or None outside a cluster. Most commands need it only after a failure."""
    from pyswarm.cli.client.local.node_files import node_file_reader
    from pyswarm.common.node.node_record import read_node_record

    return read_node_record(settings.paths.node_file, node_file_reader(settings.paths))
