"""Option definitions for `service create` and `service update`, with Docker's names. service_spec.py applies them.

An option that was not given is None (or empty), so that an update changes only what was named.
"""

from typing import Any

import click

from pyswarm.cli.command_classes import Decorator, all_of
from pyswarm.cli.flags.health import HEALTH_OPTIONS
from pyswarm.cli.flags.host_config import CREATE_HOST_CONFIG_OPTIONS, UPDATE_HOST_CONFIG_OPTIONS
from pyswarm.cli.flags.privileges import CREATE_PRIVILEGE_OPTIONS, SHARED_PRIVILEGE_OPTIONS, UPDATE_PRIVILEGE_OPTIONS
from pyswarm.cli.flags.types import (
    BYTES,
    CANARY,
    CONCURRENCY,
    COUNT,
    CPUS,
    DURATION,
    OOM_SCORE,
    PLACEMENT_STRATEGY,
    PRIORITY,
    RATIO,
    REBALANCE,
    RESTART_CONDITION,
    ROLLBACK_FAILURE_ACTION,
    STABLE_SLOTS,
    SWAP,
    UPDATE_FAILURE_ACTION,
    UPDATE_ORDER,
    VOLUME_POLICY,
)
from pyswarm.proto.model.spec import LOG_DRIVERS, MODES

_FILE_SYNTAX = "NAME or source=…,target=…,uid=…,gid=…,mode=…,propagation=rolling|in-place,signal=…"
"""The syntax of `--secret` and `--config` values; see `parse_file_use`."""
_NETWORK_SYNTAX = "NAME or name=…,alias=…,driver-opt=KEY=VALUE"


def _repeatable(*names: str, text: str, metavar: str = "TEXT") -> Decorator:
    return click.option(*names, multiple=True, metavar=metavar, help=text)


def _single(*names: str, text: str, kind: Any = str) -> Decorator:
    return click.option(*names, type=kind, help=text)


def _switch(name: str, text: str, *short: str) -> Decorator:
    return click.option("/".join([name, f"--no-{name.removeprefix('--')}"]), *short, default=None, help=text)


registry_auth_option: Decorator = click.option(
    "--with-registry-auth", is_flag=True, help="Store your registry login for the nodes that run the tasks"
)

_SHARED: tuple[Decorator, ...] = (
    _single("--replicas", kind=COUNT, text="Number of tasks"),
    click.option(
        "--autoscale",
        metavar="min=…,max=…,cpu=…",
        help="Scale by usage per task: min, max, cpu (70% or 0.5), memory (80% or 512M), cpu_pressure (20%), "
        "scale_down_after (default 5m)",
    ),
    click.option("--no-autoscale", is_flag=True, help="Turn autoscaling off and keep the current number of tasks"),
    _single("--entrypoint", text="Overwrite the image's default entrypoint"),
    _single("-w", "--workdir", text="Working directory inside the container"),
    _single("-u", "--user", text="Username or UID (format: <name|uid>[:<group|gid>])"),
    _single("--hostname", text="Container hostname"),
    click.option("-t", "--tty/--no-tty", default=None, help="Allocate a pseudo-TTY"),
    _switch("--init", "Run an init inside each container that forwards signals and reaps processes"),
    _switch("--read-only", "Mount the container's root filesystem read-only"),
    _single("--oom-score-adj", kind=OOM_SCORE, text="Tune the host's OOM preferences (-1000 to 1000)"),
    _single("--stop-signal", text="Signal to stop the container"),
    _single("--stop-grace-period", kind=DURATION, text="Time to wait before force killing a container (default 10s)"),
    *HEALTH_OPTIONS,
    _repeatable("--cap-add", text="Add Linux capabilities"),
    _repeatable("--cap-drop", text="Drop Linux capabilities"),
    _repeatable(
        "--security-opt",
        text="Security options: no-new-privileges=false (for sudo), seccomp=FILE|unconfined, apparmor=NAME",
    ),
    *SHARED_PRIVILEGE_OPTIONS,
    _single("--limit-cpu", kind=CPUS, text="Limit CPUs"),
    _single("--limit-memory", kind=BYTES, text="Limit memory"),
    _single("--memory-swap", kind=SWAP, text="Swap limit, in addition to the memory limit (default 0; -1: unlimited)"),
    _single("--limit-pids", kind=COUNT, text="Limit the number of processes (0: no limit)"),
    _single("--reserve-cpu", kind=CPUS, text="Reserve CPUs"),
    _single("--reserve-memory", kind=BYTES, text="Reserve memory"),
    _single("--reserve-pids", kind=COUNT, text="Reserve a number of processes"),
    _single(
        "--strategy",
        kind=PLACEMENT_STRATEGY,
        text="Placement strategy: prefer the emptiest or the fullest node that fits (default spread)",
    ),
    _single(
        "--priority",
        kind=PRIORITY,
        text="Scheduling priority: pending tasks with a higher one are placed first (default 0)",
    ),
    _single("--replicas-max-per-node", kind=COUNT, text="Maximum number of tasks per node (0: no limit)"),
    _single("--restart-condition", kind=RESTART_CONDITION, text="Restart when the condition is met (default any)"),
    _single("--restart-delay", kind=DURATION, text="Delay between restart attempts (default 5s)"),
    _single("--restart-max-attempts", kind=COUNT, text="Maximum number of restarts before giving up (0: no limit)"),
    _single(
        "--restart-max-delay", kind=DURATION, text="Maximum restart delay in a crash loop (default 1m; 0: no back-off)"
    ),
    _single("--restart-window", kind=DURATION, text="Window used to evaluate the restart policy (0: unbounded)"),
    _single(
        "--update-parallelism",
        kind=COUNT,
        text="Maximum number of tasks updated simultaneously (default 1; 0: all at once)",
    ),
    _single("--update-delay", kind=DURATION, text="Delay between updates (default 0s)"),
    _single("--update-failure-action", kind=UPDATE_FAILURE_ACTION, text="Action on update failure (default pause)"),
    _single(
        "--update-monitor", kind=DURATION, text="Duration after each task update to monitor for failure (default 5s)"
    ),
    _single("--update-max-failure-ratio", kind=RATIO, text="Failure rate to tolerate during an update (default 0)"),
    _single(
        "--update-order",
        kind=UPDATE_ORDER,
        text="Update order (default stop-first; start-first if routed and stateless)",
    ),
    _single(
        "--update-progress-deadline",
        kind=DURATION,
        text="Fail a task after this long without progress (default 10m; 0: never)",
    ),
    _single(
        "--update-canary",
        kind=CANARY,
        text="Canary steps: how many tasks are updated and verified before the rest, as in 1,25%",
    ),
    _single(
        "--rollback-parallelism",
        kind=COUNT,
        text="Maximum number of tasks rolled back simultaneously (default 1; 0: all at once)",
    ),
    _single("--rollback-delay", kind=DURATION, text="Delay between task rollbacks (default 0s)"),
    _single(
        "--rollback-failure-action", kind=ROLLBACK_FAILURE_ACTION, text="Action on rollback failure (default pause)"
    ),
    _single(
        "--rollback-monitor",
        kind=DURATION,
        text="Duration after each task rollback to monitor for failure (default 5s)",
    ),
    _single("--rollback-max-failure-ratio", kind=RATIO, text="Failure rate to tolerate during a rollback (default 0)"),
    _single(
        "--rollback-order",
        kind=UPDATE_ORDER,
        text="Rollback order (default stop-first; start-first if routed and stateless)",
    ),
    _single(
        "--rollback-progress-deadline",
        kind=DURATION,
        text="Fail a task after this long without progress (default 10m; 0: never)",
    ),
    _single(
        "--move-parallelism",
        kind=COUNT,
        text="Maximum number of tasks moved off drained nodes simultaneously (default 0: a quarter of them)",
    ),
    _single(
        "--move-order",
        kind=UPDATE_ORDER,
        text="Order in which a task is moved (default start-first; stop-first with a writable mount)",
    ),
    _single(
        "--rebalance",
        kind=REBALANCE,
        text="Whether to rebalance the service when a node joins or returns (default manual)",
    ),
    _single(
        "--volume-policy",
        kind=VOLUME_POLICY,
        text=(
            "What tasks do while the node with their volumes is unavailable: wait, or start with empty volumes "
            "(default wait)"
        ),
    ),
    _single(
        "--stable-slots",
        kind=STABLE_SLOTS,
        text=(
            "Keep the replicas numbered 1 to N and replace them stop-first; ordered also starts and removes them one "
            "at a time (default none)"
        ),
    ),
    _single("--time-limit", kind=DURATION, text="Stop and fail a job's run after this long (default 0s: no limit)"),
    _single("--cron", text='Cron schedule of a job: minute hour day-of-month month day-of-week ("" removes it)'),
    _single("--cron-time-zone", text="Time zone of the schedule (default UTC)"),
    _single(
        "--cron-concurrency",
        kind=CONCURRENCY,
        text="What to do when a run is due while another is active (default forbid)",
    ),
    _single("--cron-missed-run-window", kind=DURATION, text="How late a missed run may still start (default 5m)"),
    _single(
        "--cron-keep-completed", kind=COUNT, text="Number of completed runs to keep besides the last run (default 3)"
    ),
    _single("--cron-keep-failed", kind=COUNT, text="Number of failed runs to keep besides the last run (default 1)"),
    _switch("--cron-suspend", "Suspend the schedule"),
    _single("--max-concurrent", kind=COUNT, text="Number of job tasks to run concurrently (default all)"),
    _single("--log-driver", text=f"Logging driver for the service: {', '.join(LOG_DRIVERS)} (default: each node's)"),
    _repeatable("--log-opt", text="Logging driver options", metavar="NAME=VALUE"),
    _single(
        "--endpoint-mode",
        kind=click.Choice(["vip", "dnsrr"]),
        text="Endpoint mode: the name resolves to one virtual IP, or to the IPs of all tasks (default vip)",
    ),
    click.option(
        "-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the service to converge"
    ),
    click.option("-q", "--quiet", is_flag=True, help="Suppress progress output"),
    click.option("--no-resolve-image", is_flag=True, help="Do not query the registry to resolve the image digest"),
    registry_auth_option,
    _single("--isolation", text="Isolation mode of Windows containers: default, process or hyperv"),
    _single("--credential-spec", text="Managed service account of Windows containers: file://NAME or registry://NAME"),
)

_CREATE: tuple[Decorator, ...] = (
    _single("--name", text="Service name"),
    _repeatable("-l", "--label", text="Service labels", metavar="NAME=VALUE"),
    _repeatable("--container-label", text="Container labels", metavar="NAME=VALUE"),
    _single("--mode", kind=click.Choice(MODES), text="Service mode (default replicated)"),
    _repeatable("-e", "--env", text="Set environment variables", metavar="NAME[=VALUE]"),
    click.option(
        "--env-file", multiple=True, type=click.Path(dir_okay=False), help="Read in a file of environment variables"
    ),
    *CREATE_HOST_CONFIG_OPTIONS,
    *CREATE_PRIVILEGE_OPTIONS,
    _repeatable("--mount", text="Attach a filesystem mount to the service", metavar="type=…,source=…,target=…"),
    _repeatable("--secret", text="Specify secrets to expose to the service", metavar=_FILE_SYNTAX),
    _repeatable("--config", text="Specify configurations to expose to the service", metavar=_FILE_SYNTAX),
    _repeatable("--network", text="Network attachments", metavar=_NETWORK_SYNTAX),
    _repeatable(
        "-p",
        "--publish",
        text="Publish a port, or route a host name: HOST[/PATH]:TARGET/https",
        metavar="[PUBLISHED:]TARGET[/PROTOCOL]",
    ),
    _repeatable("--constraint", text="Placement constraints", metavar="node.labels.NAME==VALUE"),
    _repeatable(
        "--affinity",
        text="Place tasks near (==) or away from (!=) another service",
        metavar="service!=NAME[@node.labels.NAME]",
    ),
    _repeatable("--generic-resource", text="Reserve generic resources", metavar="KIND=NUMBER"),
    _repeatable("--placement-pref", text="Placement preferences", metavar="spread=node.labels.NAME"),
)

_UPDATE: tuple[Decorator, ...] = (
    _single("--image", text="Service image"),
    _single("--args", text="Command arguments"),
    click.option("--force", is_flag=True, help="Force update even if no changes require it"),
    click.option("--rollback", is_flag=True, help="Roll back to the previous specification"),
    click.option("--pause", is_flag=True, help="Pause the update in progress"),
    click.option("--resume", is_flag=True, help="Resume a paused update"),
    _repeatable("--label-add", text="Add or update a service label", metavar="NAME=VALUE"),
    _repeatable("--label-rm", text="Remove a service label", metavar="NAME"),
    _repeatable("--container-label-add", text="Add or update a container label", metavar="NAME=VALUE"),
    _repeatable("--container-label-rm", text="Remove a container label", metavar="NAME"),
    _repeatable("--env-add", text="Add or update an environment variable", metavar="NAME[=VALUE]"),
    _repeatable("--env-rm", text="Remove an environment variable", metavar="NAME"),
    *UPDATE_HOST_CONFIG_OPTIONS,
    *UPDATE_PRIVILEGE_OPTIONS,
    _repeatable("--mount-add", text="Add or update a mount on a service", metavar="type=…,source=…,target=…"),
    _repeatable("--secret-add", text="Add or update a secret on a service", metavar=_FILE_SYNTAX),
    _repeatable("--secret-rm", text="Remove a secret", metavar="NAME"),
    _repeatable("--config-add", text="Add or update a config file on a service", metavar=_FILE_SYNTAX),
    _repeatable("--config-rm", text="Remove a configuration file", metavar="NAME"),
    _repeatable("--mount-rm", text="Remove a mount by its target path", metavar="TARGET"),
    _repeatable("--network-add", text="Add a network, or update the service's aliases on it", metavar=_NETWORK_SYNTAX),
    _repeatable("--network-rm", text="Remove a network", metavar="NAME|ID"),
    _repeatable(
        "--publish-add",
        text="Add or update a published port, or a route: HOST[/PATH]:TARGET/https",
        metavar="[PUBLISHED:]TARGET[/PROTOCOL]",
    ),
    _repeatable(
        "--publish-rm",
        text="Remove a published port by its target port, or a route by HOST[/PATH]",
        metavar="TARGET[/PROTOCOL]",
    ),
    _repeatable("--constraint-add", text="Add a placement constraint", metavar="CONSTRAINT"),
    _repeatable("--constraint-rm", text="Remove a placement constraint", metavar="CONSTRAINT"),
    _repeatable("--affinity-add", text="Add an affinity", metavar="AFFINITY"),
    _repeatable("--affinity-rm", text="Remove an affinity", metavar="AFFINITY"),
    _repeatable("--generic-resource-add", text="Add or update a reserved generic resource", metavar="KIND=NUMBER"),
    _repeatable("--generic-resource-rm", text="Remove a reserved generic resource", metavar="KIND"),
    _repeatable("--placement-pref-add", text="Add a placement preference", metavar="spread=…"),
    _repeatable("--placement-pref-rm", text="Remove a placement preference", metavar="spread=…"),
)


create_options = all_of(*_CREATE, *_SHARED)
update_options = all_of(*_UPDATE, *_SHARED)
