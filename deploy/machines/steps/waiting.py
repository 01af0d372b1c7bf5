"""Poll remote machines for a condition as long as there is progress. On timeout, show their logs."""

from collections.abc import Callable, Collection, Mapping, Sequence

from pyswarm.deploy.machines.port import DeployError, Machine, Role, Wish
from pyswarm.deploy.machines.shells import run_script
from pyswarm.deploy.machines.steps.choices import staying, wanted
from pyswarm.deploy.machines.steps.cluster import Cluster
from pyswarm.deploy.machines.steps.deployment import AGAIN, Deployment
from pyswarm.deploy.machines.steps.picture import Picture
from pyswarm.proto.errors import SwarmError, Unreachable

_FIRST_PAUSE_SECONDS = 0.2
_PAUSE_SECONDS_MAX = 5.0
_TELL_EVERY_SECONDS = 30.0
_NAMED_MAX = 8
_LOGS_MAX = 2
_LOG_LINES = 20

Lacks = Mapping[str, str]
"""What is still being waited for, usually a machine's id, and why."""


def until(deployment: Deployment, lacking: Callable[[], Lacks]) -> None:
    manner = deployment.manner
    fewest: int | None = None
    better_at = told_at = looked_at = manner.now()
    pause = _FIRST_PAUSE_SECONDS
    while lacks := lacking():
        now = manner.now()
        # Not every change is progress: machines that fail and are replaced would keep this loop running forever.
        if fewest is None or len(lacks) < fewest:
            fewest, better_at = len(lacks), now
        if now - better_at >= manner.patience_seconds:
            raise _given_up(deployment, lacks)
        if now - told_at >= _TELL_EVERY_SECONDS:
            told_at = now
            manner.say(f"waiting for {'; '.join(line.splitlines()[0] for line in _lines(lacks))}")
        # Listing thousands of nodes, or any on a throttled machine, loads a manager that is busy with joins.
        manner.pause(max(pause, min(now - looked_at, _TELL_EVERY_SECONDS)))
        looked_at = manner.now()
        pause = min(pause * 1.5, _PAUSE_SECONDS_MAX)


def until_ready(deployment: Deployment, cluster: Cluster, wish: Wish, *, leaving: Collection[str] = ()) -> Picture:
    """Return once the desired number of nodes are ready, not counting the machines in `leaving`."""
    picture = Picture(())
    told: set[str] = set()

    def lacking() -> Lacks:
        nonlocal picture
        picture = cluster.picture()
        lacks = {"a manager": picture.silence} if picture.silence else {}
        for role in Role:
            members = [each for each in staying(picture.members, role) if each.machine.id not in leaving]
            ready = [each.machine.id for each in members if each.is_ready]
            for machine in ready:
                if machine not in told:
                    told.add(machine)
                    deployment.say(f"{machine}: ready")
            if len(ready) < wanted(wish, role):
                why = "nothing is known of its node" if picture.silence else ""
                lacks |= {each.machine.id: why or each.lack for each in members if not each.is_ready}
                lacks |= {f"{role} {n + 1}": "there is no machine" for n in range(len(members), wanted(wish, role))}
        return lacks

    until(deployment, lacking)
    return picture


def _lines(lacks: Lacks) -> Sequence[str]:
    lines = [f"{what}: {why}" for what, why in lacks.items()]
    return lines if len(lines) <= _NAMED_MAX else [*lines[:_NAMED_MAX], f"{len(lines) - _NAMED_MAX} more"]


def _given_up(deployment: Deployment, lacks: Lacks) -> DeployError:
    machines = {machine.id: machine for machine in deployment.provider.machines()}
    for machine in [machines[what] for what in lacks if what in machines][:_LOGS_MAX]:
        deployment.say(f"--- the log of {machine.id}\n{log_of(deployment, machine, lines=_LOG_LINES)}")
    is_shut_out = deployment.offer.forms_itself and any("timed out" in why for why in lacks.values())
    return DeployError(
        "\n  ".join([f"waited {deployment.manner.patience_seconds:g} s for", *_lines(lacks)]),
        remedy="Is this machine's public address among those of --admin-from? " * is_shut_out
        + f"`pyswarm deploy logs --name {deployment.name} MACHINE` tells more. {AGAIN}",
    )


def log_of(deployment: Deployment, machine: Machine, *, lines: int) -> str:
    """Return the end of a machine's logs, or its console output from the provider if logging in fails."""
    try:
        done = run_script(deployment.provider.shell(machine), "logs", str(lines))
        if done.status == 0 and done.output.strip():
            return done.output.rstrip()
        why = done.complaint if done.status else "it has no logs of pyswarm"
    except (Unreachable, DeployError) as error:
        why = error.message
    try:
        console = deployment.provider.boot_log(machine)
    except SwarmError as error:
        console = f"({error.message})"
    return "\n".join([f"({why})", *console.splitlines()[-lines:]])
