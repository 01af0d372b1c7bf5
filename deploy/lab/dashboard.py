"""Run `pyswarm dashboard` for a lab, outside its hosts, where this machine's browser can reach it.

The hosts' network cannot be reached from here, but their managers' unix sockets can. The dashboard gets a link to one
of them, which moves to another manager when that host is powered off.
"""

import asyncio
import tempfile
from pathlib import Path
from typing import Final

from pyswarm.cli.client.run import run
from pyswarm.cli.contexts.labs import lab_command
from pyswarm.cli.dashboard.backend import Options
from pyswarm.cli.dashboard.launch import run_dashboard
from pyswarm.cli.settings import Settings
from pyswarm.cli.transport.channel import accepts_connections
from pyswarm.deploy.lab.lab import Lab, LabNotFound
from pyswarm.proto.paths import NodePaths

_CHECK_SECONDS: Final = 0.5


def serve_dashboard(lab: Lab, *, port: int, is_read_only: bool, opens_browser: bool) -> None:
    """Serve until interrupted. Raises RuntimeError if no manager runs."""
    name, command = lab.plan.name, lab_command("exec", lab.directory, "m1", "pyswarm")
    options = Options(
        port=port,
        is_read_only=is_read_only,
        opens_browser=opens_browser,
        name=name,
        command=command,
        lab_directory=lab.directory,
    )
    with tempfile.TemporaryDirectory(prefix="pyswarm-lab-") as root:
        paths = NodePaths(Path(root))
        paths.manager_socket.parent.mkdir(parents=True)
        if not _link_to_manager(lab, paths.manager_socket):
            raise RuntimeError(f"no manager of lab {name} is running; `{lab_command('up', lab.directory)}` starts them")
        run(_serve(lab, paths, options))


async def _serve(lab: Lab, paths: NodePaths, options: Options) -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(run_dashboard(Settings(paths), options))
        while True:
            await asyncio.sleep(_CHECK_SECONDS)
            if not accepts_connections(paths.manager_socket):
                _link_to_manager(lab, paths.manager_socket)


def _link_to_manager(lab: Lab, link: Path) -> bool:
    """Point `link` at a running manager, and return False if there is none. Reloads the lab: a reboot changes pids."""
    try:
        # Resolved, because a symbolic link below /proc/PID/root would lead out of the host's mounts.
        hosts = Lab.load(lab.plan.name, labs=lab.directory.resolve().parent).hosts.values()
    except LabNotFound:
        return False
    for host in hosts:
        if host.is_running:
            # Tried through the link, because the path itself may be too long for a socket's address.
            link.unlink(missing_ok=True)
            link.symlink_to(host.manager_socket)
            if accepts_connections(link):
                return True
    return False
