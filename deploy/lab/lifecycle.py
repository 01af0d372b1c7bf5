"""The steps of `pyswarm lab up` and `pyswarm lab down`, and what they tell the user."""

import os
import shlex
import shutil
import sys
import time
from pathlib import Path

import click

from pyswarm.cli.commands.shared import echo_warnings
from pyswarm.cli.contexts.labs import LABS, lab_command, uplink_status
from pyswarm.common.sudo import sudo_command
from pyswarm.common.values.ports import LOOPBACK
from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.lab import Lab
from pyswarm.deploy.lab.preflight import check_machine
from pyswarm.deploy.lab.topology import ADDRESS_POOL
from pyswarm.deploy.lab.uplink import control
from pyswarm.deploy.lab.uplink.owner import callers_environment
from pyswarm.deploy.lab.uplink.record import UplinkRecord


def bring_up(name: str, *, managers: int | None, workers: int | None, bare: bool, uplink: bool | None) -> None:
    """For each None, an existing lab stays as it is."""
    started = time.monotonic()
    check_machine(LABS)
    os.umask(0o022)  # the lab's owner must reach its uplink's socket, and containers their files
    if managers is None and workers is None and name in Lab.names():
        lab = Lab.load(name)
    else:
        lab = Lab.create(name, managers=3 if managers is None else managers, workers=2 if workers is None else workers)
    for host in lab.hosts.values():
        host.can_reboot = True
    if uplink:
        control.configure(lab, callers_environment(), _warn)
    elif uplink is not None:
        control.seal(lab, _warn)
    control.start_network(lab)
    lab.form_cluster(click.echo, address_pool=ADDRESS_POOL)
    demo.prepare_routes(lab, click.echo)
    record = lab.uplink_files.load()
    # Once there are services, the example could take the name or the port of one, or undo the user's changes.
    has_example = not (bare or lab.manager_command("service", "ls", "--quiet").strip())
    if has_example:
        demo.show(lab, click.echo, port=demo.PORT if record is None else demo.PORT_WITH_UPLINK)
    command = sudo_command("lab").removeprefix("" if "SUDO_UID" in os.environ else "sudo ")
    click.echo(f"\nlab {name} is up ({time.monotonic() - started:.0f} s). Next steps:")
    click.echo(demo.next_steps(lab, command, has_example=has_example))
    if record is None:
        click.echo(f"\nOpen the dashboard:\n  {command} dashboard{demo.name_option(lab)}")
        click.echo("\nThe lab is sealed: it reaches no outside registry, and this machine reaches none of its ports.")
        click.echo(f"To connect it:\n  {command} up{demo.name_option(lab)} --uplink")
    else:
        _offer_context(lab, record)
        _report_uplink(lab, has_example=has_example)


def take_down(lab: Lab) -> None:
    control.disconnect(lab, _warn)
    lab.down()


def _offer_context(lab: Lab, record: UplinkRecord) -> None:
    user = record.owner.name
    try:
        context = control.ensure_context(lab, record)
    except OSError as error:
        raise RuntimeError(
            f"the lab runs, but user {user} got no context for it: {error}\n"
            f"Let that user run {sys.executable} and write to their configuration folder, "
            f"and run `{lab_command('up', lab.directory)}`."
        ) from error
    is_current = context.current == context.name
    pyswarm = "pyswarm" if is_current else f"pyswarm --context {context.name}"
    click.echo(f"\nUser {user} has the context {context.name}. To deploy a project, run in its folder:")
    programs = Path(sys.executable).parent
    on_path = shutil.which("pyswarm", path=callers_environment().get("PATH"))
    # make has put the programs on its own PATH only.
    if "MAKELEVEL" in os.environ or on_path is None:
        click.echo(f"  export PATH={shlex.quote(str(programs))}:$PATH")
    click.echo(f"  {pyswarm} up\n  {pyswarm} dashboard")
    if not is_current:
        target = f"the context {context.current}" if context.current else "this machine's own node"
        _warn(f"without --context, commands still act on {target}\n`pyswarm context use {context.name}` changes that.")


def _report_uplink(lab: Lab, *, has_example: bool) -> None:
    status = uplink_status(lab.directory, update_ports=True)
    if has_example and f"{demo.PORT_WITH_UPLINK}/tcp" in status.open_ports:
        click.echo(f"\nThe example is at http://{LOOPBACK}:{demo.PORT_WITH_UPLINK}")
    elif status.open_ports:
        click.echo(f"\nPorts on {LOOPBACK}: {', '.join(status.open_ports)}")
    echo_warnings(filter(None, (*status.port_warnings(status.closed_ports), status.outage)))


def _warn(text: str) -> None:
    echo_warnings([text])
