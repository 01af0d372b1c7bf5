"""Run the dashboard from a terminal: print its URL, open a browser, and print a new URL when Enter is pressed."""

import asyncio
import errno
import getpass
import os
import signal
import sys
import threading
import time
import webbrowser
from collections.abc import Callable, Mapping
from contextlib import suppress

import click

from pyswarm.cli.dashboard.backend import Options as Options
from pyswarm.cli.dashboard.backend import open_backend
from pyswarm.cli.dashboard.records import Viewer
from pyswarm.cli.dashboard.server import HOST, listening
from pyswarm.cli.settings import Settings
from pyswarm.common.platforms import IS_LINUX


async def run_dashboard(settings: Settings, options: Options) -> None:
    """Serve until cancelled. Raises SwarmError if the cluster cannot be read at the start, or the port is taken."""
    async with open_backend(settings, options) as backend, listening(backend, options.port) as port:

        def new_url() -> str:
            return f"http://{HOST}:{port}/#k={backend.credentials.new_key()}"

        click.echo(f"{backend.name} as {describe(backend.viewer)}: {new_url()}")
        if forward := ssh_forward(os.environ, port):
            click.echo(f"On your own machine, first run: {forward}")
        click.echo("The link works once, within 2 minutes. Press Enter for another, and Ctrl-C to stop.")
        if options.opens_browser and has_desktop(os.environ):
            # Use a separate key, so that the printed link still works. Opening some browsers blocks until they exit.
            threading.Thread(target=webbrowser.open, args=(new_url(),), daemon=True).start()

        entered, loop = asyncio.Event(), asyncio.get_running_loop()
        _call_for_each_line(lambda: loop.call_soon_threadsafe(entered.set))
        while await entered.wait():
            entered.clear()
            click.echo(new_url())


def describe(viewer: Viewer) -> str:
    scope = f" of {', '.join(viewer.stacks)}" if viewer.stacks else ""
    return f"{viewer.name} ({viewer.role.name.lower()}{scope}{', read-only' if viewer.is_read_only else ''})"


def ssh_forward(environment: Mapping[str, str], port: int) -> str:
    """Return the ssh command that forwards the port to the user's machine, or "" if this is not an ssh session."""
    connection = environment.get("SSH_CONNECTION", "").split()
    if len(connection) != 4:
        return ""
    _, _, address, ssh_port = connection
    user = environment.get("SUDO_USER") or environment.get("USER") or getpass.getuser()
    return f"ssh -N -L {port}:{HOST}:{port}{'' if ssh_port == '22' else f' -p {ssh_port}'} {user}@{address}"


def has_desktop(environment: Mapping[str, str]) -> bool:
    """Whether there is a graphical desktop. Without one, `webbrowser` would start a text browser in this terminal."""
    if environment.get("SSH_CONNECTION"):
        return False
    return not IS_LINUX or any(environment.get(name) for name in ("DISPLAY", "WAYLAND_DISPLAY", "BROWSER"))


def _call_for_each_line(callback: Callable[[], object]) -> None:
    """Read standard input in a thread, as Windows requires. Avoids `sys.stdin`, whose lock would block the exit."""
    if sys.platform != "win32":
        signal.signal(signal.SIGTTIN, signal.SIG_IGN)  # in a background job, reading then fails instead of stopping it

    def read_lines() -> None:
        while True:
            try:
                data = os.read(0, 1024)
            except OSError as error:
                if error.errno != errno.EIO:
                    return
                time.sleep(1.0)  # the job may come to the foreground again
                continue
            if not data:
                return
            if b"\n" in data:
                with suppress(RuntimeError):  # the event loop has just been closed
                    callback()

    threading.Thread(target=read_lines, daemon=True).start()
