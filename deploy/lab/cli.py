"""`pyswarm lab …`: options, the choice between root's labs and the user's own, and errors."""

import json
import os
import subprocess
import sys
from collections.abc import Callable
from functools import wraps
from typing import Any

import click

from pyswarm.cli.command_classes import without_separator
from pyswarm.cli.commands.confirmation import confirm, is_typed_at_shell, yes_option
from pyswarm.cli.commands.monitoring.dashboard import dashboard_options
from pyswarm.cli.contexts.labs import DEFAULT_LAB, LABS, user_labs
from pyswarm.cli.contexts.store import lab_contexts
from pyswarm.cli.lazy_group import Heading, LazyGroup
from pyswarm.common.platforms import require_linux
from pyswarm.common.sudo import sudo_command
from pyswarm.deploy.lab.hosts import add_host, remove_host
from pyswarm.deploy.lab.lab import Lab, LabNotFound
from pyswarm.deploy.lab.machine import CommandFailed
from pyswarm.deploy.lab.rootless import execute_in_user_namespace, own_labs, require_prepared_machine
from pyswarm.proto.paths import NodePaths

_name = click.option("--name", default=DEFAULT_LAB, show_default=True, help="Name of the lab.")


def _example(arguments: str) -> str:
    return f"\b\nExample:\n  pyswarm lab {arguments}"


def _translate_errors(command: Callable[..., Any]) -> Callable[..., Any]:
    """Turn the failures of a lab into a message and exit status 1."""

    @wraps(command)
    def run(*args: Any, **kwargs: Any) -> Any:
        require_linux()
        try:
            return command(*args, **kwargs)
        except (LabNotFound, CommandFailed, RuntimeError, ValueError, TimeoutError) as error:
            raise click.ClickException(str(error)) from error
        except subprocess.TimeoutExpired as error:
            raise click.ClickException(
                f"a command on a host did not finish in {error.timeout:g} s\n"
                f"See the logs in {own_labs() / kwargs['name']}/hosts/*/var/log/pyswarm, and run this command again."
            ) from error
        except subprocess.CalledProcessError as error:
            raise click.ClickException(f"{error}\n{error.stderr or ''}".strip()) from error

    return run


def _load(name: str) -> Lab:
    """Return one of the caller's labs. Raises LabNotFound, which names the other labs that may be meant."""
    names = Lab.names(own_labs())
    if name not in names and os.geteuid() != 0 and name in Lab.names(LABS):
        raise LabNotFound(f"lab {name} was started as root\nRun `{sudo_command(*sys.argv[1:])}`.")
    if name not in names and _is_own_lab_of_sudo_user(name):
        raise LabNotFound(f"lab {name} was started without root\nRun the command without sudo.")
    if name not in names and names:
        raise LabNotFound(f"no such lab: {name}\nChoose one with --name: {', '.join(names)}.")
    return Lab.load(name, labs=own_labs())


def _enter(name: str) -> Lab:
    """Like `_load`, for a command that needs privileges. An ordinary user's command starts again, with them."""
    lab = _load(name)
    if os.geteuid() != 0:
        execute_in_user_namespace(lab.switch.process)
    return lab


def _exists(name: str) -> bool:
    """Whether the caller has this lab, with root or without. Root's lab may also be another user's."""
    if name in Lab.names(own_labs()):
        return True
    if os.geteuid() == 0:
        return _is_own_lab_of_sudo_user(name)
    return name in Lab.names(LABS) and any(context.lab_directory == LABS / name for context in lab_contexts())


def _is_own_lab_of_sudo_user(name: str) -> bool:
    user = os.environ.get("SUDO_USER")
    return user is not None and name in Lab.names(user_labs(user))


lab = LazyGroup(
    "lab",
    alternatives={
        "start": "`pyswarm lab up` creates a lab, and starts one that is stopped.",
        "list": "`pyswarm lab ls --all` lists the labs, and `pyswarm lab ls` the hosts of one.",
        "delete": "`pyswarm lab down` deletes a lab, and `pyswarm lab rm HOST` one of its hosts.",
    },
    headings=[Heading("Labs", "up ls dashboard stop down"), Heading("Hosts", "exec add rm kill partition heal")],
    help="Run a whole cluster on this machine, for testing. Its hosts are made of namespaces. "
    "With sudo, these commands act on root's labs, and without it on your own.",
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
    if os.geteuid() != 0:
        switch = _load(name).switch.process if _exists(name) else None
        require_prepared_machine()
        execute_in_user_namespace(switch)

    from pyswarm.deploy.lab.lifecycle import bring_up  # it cannot be imported on Windows

    bring_up(own_labs() / name, managers=managers, workers=workers, bare=bare, uplink=uplink)


@lab.command(help="Shut a lab down, and keep its data. `up` starts it again.", epilog=_example("stop"))
@_name
@_translate_errors
def stop(name: str) -> None:
    from pyswarm.deploy.lab.lifecycle import stop_lab

    stop_lab(_enter(name))


@lab.command(help="Stop a lab and delete its data.", epilog=_example("down"))
@_name
@click.option("--if-exists", is_flag=True, help="Succeed when there is no such lab.")
@yes_option
@_translate_errors
def down(name: str, if_exists: bool, yes: bool) -> None:
    from pyswarm.deploy.lab.lifecycle import take_down

    if if_exists and not _exists(name):
        return
    entered = _enter(name)
    if not yes and is_typed_at_shell():  # a script is not even told: this is how it cleans up
        confirm(f"This permanently deletes lab {name}, with the volumes and images of its hosts.", yes=False)
    take_down(entered)
    click.echo(f"lab {name} is gone")


@lab.command(help="List the hosts of a lab, or all labs.", epilog=_example("ls"))
@_name
@click.option("-a", "--all", "lists_labs", is_flag=True, help="List all labs instead.")
@click.option("--format", "form", type=click.Choice(["table", "json"]), default="table")
@click.option("-q", "--quiet", is_flag=True, help="Print only names.")
@_translate_errors
def ls(name: str, lists_labs: bool, form: str, quiet: bool) -> None:
    rows = _lab_rows() if lists_labs else _host_rows(_load(name))
    if quiet or form == "json":
        for row in rows:
            click.echo(row["Name"] if quiet else json.dumps(row))
    elif lists_labs:
        click.echo(f"{'LAB':14}{'HOSTS UP':10}{'UPLINK':8}{'ROOT':6}FOLDER")
        for row in rows:
            hosts, uplink, root = f"{row['Running']}/{row['Hosts']}", _yes_no(row["Uplink"]), _yes_no(row["Root"])
            click.echo(f"{row['Name']:14}{hosts:10}{uplink:8}{root:6}{row['Folder']}")
    else:
        click.echo(f"{'HOST':8}{'ADDRESS':14}{'STATUS':9}ROOT")
        for row in rows:
            click.echo(f"{row['Name']:8}{row['Address']:14}{'up' if row['Running'] else 'down':9}{row['Root']}")


def _host_rows(lab: Lab) -> list[dict[str, Any]]:
    return [
        {"Name": host.name, "Address": host.address, "Running": host.is_running, "Root": str(host.state)}
        for host in lab.hosts.values()
    ]


def _lab_rows() -> list[dict[str, Any]]:
    """Describe the caller's own labs, and root's."""
    folders = dict.fromkeys((own_labs(), LABS))
    labs = [Lab.load(name, labs=folder) for folder in folders for name in Lab.names(folder)]
    return [
        {
            "Name": lab.plan.name,
            "Hosts": len(lab.hosts),
            "Running": sum(host.is_running for host in lab.hosts.values()),
            "Uplink": lab.uplink_files.directory.exists(),
            "Root": lab.directory.parent == LABS,
            "Folder": str(lab.directory),
        }
        for lab in labs
    ]


def _yes_no(value: bool) -> str:
    return "yes" if value else "no"


@lab.command(help="Add a host to a running lab, and join it to the cluster.", epilog=_example("add --no-join"))
@_name
@click.option("--manager", is_flag=True, help="Add a manager instead of a worker.")
@click.option("--no-join", is_flag=True, help="Leave the host outside the cluster, and print the command that joins.")
@_translate_errors
def add(name: str, manager: bool, no_join: bool) -> None:
    add_host(_enter(name), is_manager=manager, joins=not no_join)


@lab.command(help="Drain a host, take it out of the cluster, and delete it.", epilog=_example("rm w2"))
@_name
@click.option("-f", "--force", is_flag=True, help="Do not drain it, and delete its volumes too.")
@click.argument("host")
@_translate_errors
def rm(name: str, force: bool, host: str) -> None:
    remove_host(_enter(name), host, force=force)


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
    machine = _enter(name).host(host)
    argv = machine.command(command)
    # A host shares this machine's /var/run, where Docker's client would find the machine's own engine.
    docker_host = f"unix://{NodePaths(machine.state).docker_socket}"
    os.execvpe(argv[0], argv, {**machine.environment(), "DOCKER_HOST": docker_host})


@lab.command(help="Show the lab's cluster in a browser on this machine.", epilog=_example("dashboard"))
@_name
@dashboard_options
@_translate_errors
def dashboard(name: str, port: int, read_only: bool, no_browser: bool) -> None:
    from pyswarm.deploy.lab.dashboard import serve_dashboard

    serve_dashboard(_load(name), port=port, is_read_only=read_only, opens_browser=not no_browser)


@lab.command(help="Power off a host: SIGKILL every process on it. `up` boots it again.", epilog=_example("kill w1"))
@_name
@click.argument("host")
@_translate_errors
def kill(name: str, host: str) -> None:
    _enter(name).kill(host)
    click.echo(f"{host} is down")


@lab.command(help="Cut a host off the network.", epilog=_example("partition m3"))
@_name
@click.argument("host")
@_translate_errors
def partition(name: str, host: str) -> None:
    machine = _enter(name).host(host)
    machine.require_running()
    machine.partition()
    click.echo(f"{host} is cut off")


@lab.command(help="Undo `partition`.", epilog=_example("heal m3"))
@_name
@click.argument("host")
@_translate_errors
def heal(name: str, host: str) -> None:
    machine = _enter(name).host(host)
    machine.require_running()
    machine.heal()
    click.echo(f"{host} is connected")
