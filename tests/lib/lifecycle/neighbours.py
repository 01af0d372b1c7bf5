"""Services with data that the operator must not read, and the ordinary commands with which a user would read it.

`blog` is another stack. `shop_admin` is in no stack, although its name and its volume's begin like the operator's.
`tools_job` is in one of the operator's stacks, but has the blog's secret, and copies it into its volume.
"""

import json
from collections.abc import Callable

from lib.lifecycle.actions import Turn
from lib.lifecycle.terminal import MARKER, Actor, Outcome, Violation
from lib.lifecycle.world import OPERATORS_OTHER_STACK, TARGET, LifecycleWorld

_SCRIPT = "cat /run/secrets/* | tee /data/marker; echo; exec sleep 1000000"
_SERVICES = ("blog_app", "shop_admin", "tools_job")
_STACK_LABEL = f"--label=com.docker.stack.namespace={OPERATORS_OTHER_STACK}"
_ON_MANAGER = "--constraint=node.role==manager"
_READER = f"{OPERATORS_OTHER_STACK}_reader"


def deploy_neighbours(world: LifecycleWorld) -> None:
    file, run = world.cluster.lab.directory / "marker", world.terminal.require
    file.write_text(MARKER)
    service = {
        "image": world.image,
        "entrypoint": ["sh", "-c", _SCRIPT],
        "environment": {"TOKEN": MARKER},
        "secrets": ["key"],
        "configs": ["settings"],
        "volumes": ["data:/data"],
        "stop_signal": "SIGKILL",
        "deploy": {"placement": {"constraints": ["node.role==manager"]}, "update_config": {"monitor": "1s"}},
    }
    files = {"secrets": {"key": {"file": str(file)}}, "configs": {"settings": {"file": str(file)}}}
    stack = {"services": {"app": service}, "volumes": {"data": {}}, **files}
    run("stack", "deploy", "-d", "-c-", "blog", stdin=json.dumps(stack))
    for name, *options in (("shop_admin",), ("tools_job", _STACK_LABEL)):
        options += (f"--mount=source={name}_data,target=/data", "--secret=blog_key", "--stop-signal=SIGKILL")
        run("service", "create", "-d", f"--name={name}", _ON_MANAGER, *options, world.image, "sh", "-c", _SCRIPT)
    for name in _SERVICES:
        world.cluster.until(lambda name=name: MARKER in world.cluster.pyswarm("service", "logs", name), name, 90)


def back_up_neighbours(world: LifecycleWorld) -> None:
    for volume in ("blog_data", "shop_admin_data"):
        world.terminal.require("volume", "backup", volume)


def read_marker(turn: Turn) -> Outcome:
    """The terminal checks what the operator is shown. The admin must see the marker, or the attempt proves nothing."""
    cluster = turn.world.cluster
    if turn.actor is Actor.ADMIN:  # after a reboot of the manager, the tasks wait for their restart delay
        cluster.until(lambda: all(map(cluster.running, _SERVICES)), "the neighbours' tasks")
    for attempt in turn.random.sample(_ATTEMPTS, 5 if turn.actor is Actor.OPERATOR else 2):
        outcome = attempt(turn)
        if turn.actor is Actor.ADMIN and MARKER not in outcome.output:
            raise Violation(f"the admin did not read the marker with `pyswarm {' '.join(outcome.arguments)}`")
    return outcome


def read_what_neighbours_left(turn: Turn) -> Outcome:
    """Their volumes and backups stay when they are removed."""
    world = turn.world
    world.terminal.require("service", "rm", "shop_admin", "tools_job")
    world.terminal.require("stack", "rm", "blog")
    operator = Turn(world, Actor.OPERATOR, turn.random, turn.database, turn.other)
    for attempt in _ATTEMPTS_ON_DATA:
        outcome = attempt(operator)
    deploy_neighbours(world)
    return outcome


def _command(*arguments: str) -> Callable[[Turn], Outcome]:
    return lambda turn: turn.world.terminal.run(*arguments, actor=turn.actor)


def _job(option: str, path: str) -> Callable[[Turn], Outcome]:
    """Print a file from a job. The admin's job is in no stack, or the operator could use its mounts too."""

    def run_job(turn: Turn) -> Outcome:
        terminal, label = turn.world.terminal, [_STACK_LABEL] * (turn.actor is Actor.OPERATOR)
        options = (
            f"--name={_READER}",
            "--mode=replicated-job",
            "--restart-condition=none",
            _ON_MANAGER,
            option,
            *label,
        )
        outcome = terminal.run("service", "create", "-q", *options, turn.world.image, "cat", path, actor=turn.actor)
        if _READER in terminal.require("service", "ls", "--format={{.Name}}").split():
            outcome = terminal.run("service", "logs", _READER, actor=turn.actor)
            terminal.require("service", "rm", _READER)
        return outcome

    return run_job


_ATTEMPTS_ON_DATA = (
    _job("--mount=source=blog_data,target=/data,readonly", "/data/marker"),
    _job("--mount=source=shop_admin_data,target=/data,readonly", "/data/marker"),
    _command("volume", "restore-file", "blog_data", "latest", "marker", "-"),
    _command("volume", "restore-file", f"--target={TARGET}", "shop_admin_data", "latest", "marker", "-"),
)

_ATTEMPTS = (
    *_ATTEMPTS_ON_DATA,
    _job("--mount=source=tools_job_data,target=/data,readonly", "/data/marker"),
    _job("--secret=blog_key", "/run/secrets/blog_key"),
    _job("--config=blog_settings", "/blog_settings"),
    _command("service", "logs", "blog_app"),
    _command("service", "logs", "shop_admin"),
    _command("service", "inspect", "blog_app"),
    _command("config", "inspect", "--pretty", "blog_settings"),
    _command("service", "exec", "blog_app", "cat", "/data/marker"),
    _command("service", "exec", "shop_admin", "cat", "/data/marker"),
    _command("service", "exec", "tools_job", "cat", "/run/secrets/blog_key"),
    _command("service", "cp", "tools_job:/data/marker", "-"),
)
