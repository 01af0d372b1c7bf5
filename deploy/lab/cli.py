"""`pyswarm lab up|down|ls|exec|dashboard|kill|partition|heal`: a thin command-line wrapper around `lab.py`."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from pyswarm.cli.command_classes import without_separator
from pyswarm.cli.commands.dashboard import dashboard_options
from pyswarm.cli.contexts.labs import DEFAULT_LAB, LABS
from pyswarm.cli.lazy_group import Heading, ListedGroup
from pyswarm.common.platforms import require_linux
from pyswarm.common.sudo import sudo_command
from pyswarm.deploy.lab.lab import Lab, LabNotFound
from pyswarm.deploy.lab.machine import CommandFailed

_name = click.option("--name", default=DEFAULT_LAB, show_default=True, help="Name of the lab.")


def _example(arguments: str) -> str:
    return f"\b\nExample:\n  pyswarm lab {arguments}"


def _translate_errors(command: Callable[..., Any]) -> Callable[..., Any]:
    """Turn the failures of a lab into a message and exit status 1."""

    @wraps(command)
    def run(*args: Any, **kwargs: Any) -> Any:
        require_linux()
        if os.geteuid() != 0:
            raise click.ClickException(
                f"a lab needs root, because its hosts are namespaces\nRun `{sudo_command(*sys.argv[1:])}`."
            )
        try:
            return command(*args, **kwargs)
        except (LabNotFound, CommandFailed, RuntimeError, ValueError, TimeoutError) as error:
            raise click.ClickException(str(error)) from error
        except subprocess.TimeoutExpired as error:
            raise click.ClickException(
                f"a command on a host did not finish in {error.timeout:g} s\n"
                f"See the logs in {LABS / kwargs['name']}/hosts/*/var/log/pyswarm, and run this command again."
            ) from error
        except subprocess.CalledProcessError as error:
            raise click.ClickException(f"{error}\n{error.stderr or ''}".strip()) from error

    return run


lab = ListedGroup(
    "lab",
    headings=[Heading("Commands", "up ls exec dashboard kill partition heal down")],
    help="Run a whole cluster on this machine, for testing. Its hosts are made of network namespaces.",
)


@lab.command(
    help="Start a lab, or its missing parts. A lab has hosts, a registry and a cluster, which gets the example stack "
    "if it has no service.",
    epilog=_example("up --workers 3"),
)
@_name
@click.option("--managers", type=int, help="Number of managers (3).")
@click.option("--workers", type=int, help="Number of workers (2).")
@click.option("--bare", is_flag=True, help="Form the cluster, but deploy nothing.")
@click.option(
    "--uplink/--no-uplink",
    default=None,
    help="Let the lab reach what this machine reaches, forward its ports from 127.0.0.1, and create a context. "
    "By default a new lab is sealed, and an existing one stays as it is.",
)
@_translate_errors
def up(name: str, managers: int | None, workers: int | None, bare: bool, uplink: bool | None) -> None:
    from pyswarm.deploy.lab.lifecycle import bring_up  # it cannot be imported on Windows

    bring_up(name, managers=managers, workers=workers, bare=bare, uplink=uplink)


@lab.command(help="Stop a lab and delete its data.", epilog=_example("down"))
@_name
@click.option("--if-exists", is_flag=True, help="Succeed when there is no such lab.")
@_translate_errors
def down(name: str, if_exists: bool) -> None:
    from pyswarm.deploy.lab.lifecycle import take_down

    if if_exists and name not in Lab.names():
        return
    take_down(Lab.load(name))
    click.echo(f"lab {name} is gone")


@lab.command(help="List the hosts of a lab.", epilog=_example("ls"))
@_name
@click.option("--format", "form", type=click.Choice(["table", "json"]), default="table")
@click.option("-q", "--quiet", is_flag=True, help="Print only host names.")
@_translate_errors
def ls(name: str, form: str, quiet: bool) -> None:
    hosts = Lab.load(name).hosts.values()
    if quiet:
        for host in hosts:
            click.echo(host.name)
    elif form == "json":
        for host in hosts:
            row = {"Name": host.name, "Address": host.address, "Running": host.is_running, "Root": str(host.state)}
            click.echo(json.dumps(row))
    else:
        click.echo(f"{'HOST':8}{'ADDRESS':14}{'STATUS':9}ROOT")
        for host in hosts:
            click.echo(f"{host.name:8}{host.address:14}{'up' if host.is_running else 'down':9}{host.state}")


@lab.command(
    "exec",
    help="Run a command on a host.",
    epilog=_example("exec m1 pyswarm node ls"),
    context_settings={"allow_interspersed_args": False},
)
@_name
@click.argument("host")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED, callback=without_separator)
@_translate_errors
def execute(name: str, host: str, command: tuple[str, ...]) -> None:
    machine = Lab.load(name).host(host)
    argv = machine.command(command)
    os.execvpe(argv[0], argv, machine.environment())


@lab.command(help="Show the lab's cluster in a browser on this machine.", epilog=_example("dashboard"))
@_name
@dashboard_options
@_translate_errors
def dashboard(name: str, port: int, read_only: bool, no_browser: bool) -> None:
    from pyswarm.deploy.lab.dashboard import serve_dashboard

    serve_dashboard(Lab.load(name), port=port, is_read_only=read_only, opens_browser=not no_browser)


@lab.command(help="Power off a host: SIGKILL every process on it. `up` boots it again.", epilog=_example("kill w1"))
@_name
@click.argument("host")
@_translate_errors
def kill(name: str, host: str) -> None:
    Lab.load(name).kill(host)
    click.echo(f"{host} is down")


@lab.command(help="Cut a host off the network.", epilog=_example("partition m3"))
@_name
@click.argument("host")
@_translate_errors
def partition(name: str, host: str) -> None:
    machine = Lab.load(name).host(host)
    machine.require_running()
    machine.partition()
    click.echo(f"{host} is cut off")


@lab.command(help="Undo `partition`.", epilog=_example("heal m3"))
@_name
@click.argument("host")
@_translate_errors
def heal(name: str, host: str) -> None:
    machine = Lab.load(name).host(host)
    machine.require_running()
    machine.heal()
    click.echo(f"{host} is connected")
