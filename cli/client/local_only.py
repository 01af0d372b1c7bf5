"""Reject `--host` and contexts for commands that can only act on this machine: its daemons have no TCP listener."""

from typing import TYPE_CHECKING

from pyswarm.cli.settings import Settings
from pyswarm.common.platforms import require_linux
from pyswarm.proto.errors import FailedPrecondition, Unavailable
from pyswarm.proto.legacy_imports import serve_old_names

if TYPE_CHECKING:
    from pyswarm.common.node.node_record import NodeRecord


def require_local_node(settings: Settings) -> None:
    """Raise FailedPrecondition if `--host` or a context is in use.

    Otherwise the command would act on the wrong machine: make this one leave its cluster, or remove its images.
    """
    if not settings.is_remote:
        require_linux()
    if settings.host:
        machine = settings.host.rpartition(":")[0] or settings.host
        raise FailedPrecondition(
            f"this command acts on the local machine, not on {settings.host}",
            remedy=f"Run it there, as with `ssh {machine} pyswarm …`, or leave out --host and PYSWARM_HOST.",
        )
    if settings.context is not None:
        from pyswarm.cli.contexts.labs import lab_command, lab_of

        on_node = "Run it on a node of that cluster, as with `ssh NODE pyswarm …`. "
        if lab := lab_of(settings):
            on_node = (
                f"Run it on a host of that lab: `{lab_command('exec', lab, 'm1', 'pyswarm')} …`.\n"
                "`pyswarm compose ps` and `pyswarm service ls` show what runs in the whole lab.\n"
            )
        raise FailedPrecondition(
            f"this command acts on the local machine, not on {settings.context}",
            remedy=f"{on_node}To act on this machine, begin the command with `pyswarm --context default`.",
        )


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
    from pyswarm.cli.client.node_files import node_file_reader
    from pyswarm.common.node.node_record import read_node_record

    return read_node_record(settings.paths.node_file, node_file_reader(settings.paths))


serve_old_names(__name__)
