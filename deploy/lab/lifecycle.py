"""The steps of `pyswarm lab up`, `stop` and `down`, and what they tell the user."""

import os
import shlex
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import click

from pyswarm.cli.contexts.labs import lab_command, uplink_status
from pyswarm.common.values.ports import LOOPBACK
from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.host_warnings import warn_of_hosts
from pyswarm.deploy.lab.lab import Lab, Report
from pyswarm.deploy.lab.machine import BOOT_UMASK
from pyswarm.deploy.lab.preflight import check_machine
from pyswarm.deploy.lab.rootless import rootless_uid
from pyswarm.deploy.lab.steps import step, warnings_at_end
from pyswarm.deploy.lab.topology import ADDRESS_POOL
from pyswarm.deploy.lab.uplink import control
from pyswarm.deploy.lab.uplink.context import ContextState
from pyswarm.deploy.lab.uplink.owner import callers_environment
from pyswarm.deploy.lab.uplink.record import UplinkRecord
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import NodePaths


def bring_up(directory: Path, *, managers: int | None, workers: int | None, bare: bool, uplink: bool | None) -> None:
    """For each None, an existing lab stays as it is."""
    started = time.monotonic()
    check_machine(directory)
    os.umask(BOOT_UMASK)
    lab = _load_or_create(directory, managers=managers, workers=workers)
    lab.lock_for_command()

    with warnings_at_end() as warn:
        _start_cluster(lab, uplink=uplink, warn=warn)
        record = lab.uplink_files.load()

        # Once there are services, the example could take the name or the port of one, or undo the user's changes.
        has_example = not (bare or lab.manager_command("service", "ls", "--quiet").strip())
        with ThreadPoolExecutor(max_workers=2) as pool:
            routes = pool.submit(demo.prepare_routes, lab, warn)
            context = None if record is None else pool.submit(_ensure_context, lab, record)
            if has_example:
                with step("Deploying the example"):
                    demo.deploy_example(lab)
            routes.result()
        warn_of_hosts(lab, warn)

        click.echo(f"\nlab {lab.plan.name} is up ({time.monotonic() - started:.0f} s).")
        if context is None:
            _explain_sealed_lab(lab, has_example=has_example)
        else:
            _report_uplink(lab, has_example=has_example, warn=warn)
            _explain_context(lab, context.result(), warn)
        click.echo("`pyswarm lab --help` shows how to break, stop and remove it.")


def stop_lab(lab: Lab) -> None:
    lab.lock_for_command()
    # Ctrl-C would cut the power while containers are still stopping. The commands on the hosts inherit this.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    with warnings_at_end() as warn, step("Shutting the hosts down"):
        control.stop(lab)
        lab.stop(warn)
    click.echo(f"lab {lab.plan.name} is stopped, and keeps its data. `{lab_command('up', lab.directory)}` starts it.")


def take_down(lab: Lab) -> None:
    with warnings_at_end() as warn:
        control.disconnect(lab, warn)
        lab.down()


def _load_or_create(directory: Path, *, managers: int | None, workers: int | None) -> Lab:
    name, labs = directory.name, directory.parent
    if managers is None and workers is None and name in Lab.names(labs):
        return Lab.load(name, labs=labs)

    if rootless_uid() is not None:
        labs.mkdir(parents=True, exist_ok=True, mode=0o700)
    managers, workers = 3 if managers is None else managers, 2 if workers is None else workers
    return Lab.create(name, managers=managers, workers=workers, labs=labs)


def _start_cluster(lab: Lab, *, uplink: bool | None, warn: Report) -> None:
    for host in lab.hosts.values():
        host.can_reboot = True

    with step("Starting the network"):
        if uplink:
            control.configure(lab, callers_environment(), warn)
        elif uplink is not None:
            control.seal(lab, warn)
        control.start_network(lab)

    with step("Booting the hosts") as report:
        lab.boot_hosts(report)
    if not lab.has_manager():
        _require_no_stranded_workers(lab)
        control.forget_context(lab)

    with step("Forming the cluster") as report, ThreadPoolExecutor(max_workers=1) as pool:
        # The boot has kept all cores busy, whereas the first manager's start leaves some idle.
        pushes = pool.submit(demo.push_missing_images, lab)
        lab.join_hosts(report, address_pool=ADDRESS_POOL, managers_at_once=True)
        for host in lab.hosts.values():
            host.wait_for_runtime()
        pushes.result()


def _require_no_stranded_workers(lab: Lab) -> None:
    workers = [host for host in lab.hosts.values() if host.membership and host.name not in lab.self_joining]
    if workers:
        leave = " && ".join(lab_command("exec", lab.directory, host.name, "pyswarm", "leave") for host in workers)
        raise FailedPrecondition(
            f"the last manager has left the cluster, and these hosts are still in it: "
            f"{', '.join(host.name for host in workers)}",
            remedy=f"To form a new cluster, run `{leave}`, and this command again. The hosts keep their volumes.",
        )


def _ensure_context(lab: Lab, record: UplinkRecord) -> ContextState:
    try:
        return control.ensure_context(lab, record)
    except OSError as error:
        raise RuntimeError(
            f"the lab runs, but user {record.owner.name} got no context for it: {error}\n"
            f"Let that user run {sys.executable} and write to their configuration folder, "
            f"and run `{lab_command('up', lab.directory)}`."
        ) from error


def _explain_sealed_lab(lab: Lab, *, has_example: bool) -> None:
    if has_example:
        click.echo(f"The example is the stack {demo.STACK}, on port {demo.LAB_UP_PORT} of each host.")
    click.echo("It is sealed: it reaches no outside registry, and this machine reaches none of its ports.")
    _echo_commands(
        (lab_command("exec", lab.directory, next(iter(lab.hosts)), "bash"), "work on a host"),
        (lab_command("dashboard", lab.directory), "see the cluster in a browser"),
        (lab_command("up", lab.directory, "--uplink"), "connect the lab"),
    )


def _report_uplink(lab: Lab, *, has_example: bool, warn: Report) -> None:
    status = uplink_status(lab.directory, update_ports=True)
    if has_example and f"{demo.LAB_UP_PORT}/tcp" in status.open_ports:
        click.echo(f"The example is at http://{LOOPBACK}:{demo.LAB_UP_PORT}")
    elif status.open_ports:
        click.echo(f"Ports on {LOOPBACK}: {', '.join(status.open_ports)}")

    for warning in filter(None, (*status.port_warnings(status.closed_ports), status.outage)):
        warn(warning)


def _explain_context(lab: Lab, context: ContextState, warn: Report) -> None:
    is_current = context.current == context.name
    pyswarm = "pyswarm" if is_current else f"pyswarm --context {context.name}"
    docker_socket = NodePaths(next(iter(lab.hosts.values())).state).docker_socket
    _echo_commands(
        (f"{pyswarm} up", "deploy the project in the current folder"),
        (f"{pyswarm} dashboard", "see the cluster in a browser"),
        (f"export DOCKER_HOST={shlex.quote(f'unix://{docker_socket}')}", "for docker and docker compose"),
    )

    if not is_current:
        target = f"the context {context.current}" if context.current else "this machine's own node"
        warn(f"without --context, commands still act on {target}\n`pyswarm context use {context.name}` changes that.")


def _echo_commands(*commands: tuple[str, str]) -> None:
    """Print commands with their purposes, which are comments, so that a whole line can be pasted."""
    # make has put the programs on its own PATH only.
    if "MAKELEVEL" in os.environ or shutil.which("pyswarm", path=callers_environment().get("PATH")) is None:
        commands = ((f"export PATH={shlex.quote(str(Path(sys.executable).parent))}:$PATH", "for pyswarm"), *commands)

    click.echo("\nNext:")
    for command, purpose in commands:
        click.echo(f"  {command:<24}  # {purpose}")
    click.echo()
