"""Option definitions for `service create` and `service update`, with Docker's names. service_spec.py applies them.

An option that was not given is None (or empty), so that an update changes only what was named. Each public table sets
the fields of one record of the spec.
"""

from functools import partial

import click

from pyswarm.cli.command_classes import COMMON_OPTIONS, OTHER_OPTIONS, Decorator
from pyswarm.cli.flags.health import HEALTH_OPTIONS
from pyswarm.cli.flags.host_config import DNS_LISTS, PROCESS_LISTS
from pyswarm.cli.flags.labels import parse_labels
from pyswarm.cli.flags.option_table import Option, OptionGroups, list_options, with_option_groups, with_options
from pyswarm.cli.flags.privileges import DEVICE_LISTS, PRIVILEGE_OPTIONS, TUNING_OPTIONS
from pyswarm.cli.flags.shell_words import words_of
from pyswarm.cli.flags.types import (
    BYTES,
    CANARY,
    CONCURRENCY,
    COUNT,
    CPUS,
    DURATION,
    FAILOVER,
    INT,
    PLACEMENT_STRATEGY,
    RATIO,
    REBALANCE,
    RESTART_CONDITION,
    ROLLBACK_FAILURE_ACTION,
    STABLE_SLOTS,
    SWAP,
    UPDATE_FAILURE_ACTION,
    UPDATE_ORDER,
    VOLUME_POLICY,
    OneOf,
    Parsed,
)
from pyswarm.cli.flags.waiting import wait_options
from pyswarm.common.specs.storage.storage_options import parse_layer_limit
from pyswarm.proto.model.confinement import AUTO, OF_THE_NODE
from pyswarm.proto.model.resources import PIDS_MAX
from pyswarm.proto.model.spec import LOG_DRIVERS, MODES
from pyswarm.proto.model.states import FailureAction

_FILE_SYNTAX = "NAME or source=…,target=…,uid=…,gid=…,mode=…,propagation=rolling|in-place,signal=…"
"""The syntax of `--secret` and `--config` values; see `parse_file_use`."""
_NETWORK_SYNTAX = "NAME or name=…,alias=…,driver-opt=KEY=VALUE"
_REGISTRY_AUTH = Option("--with-registry-auth", "", "Store your registry login for the nodes that run the tasks")


def _rollout_options(
    name: str, actions: OneOf[FailureAction], *, participle: str, steps: str, one: str
) -> tuple[Option, ...]:
    """Return the options that updates and rollbacks share. The keyword arguments are words for their help."""
    options = (
        Option(
            "parallelism",
            COUNT,
            f"Maximum number of tasks {participle} simultaneously (default 1; 0: all at once)",
            "parallelism",
        ),
        Option("delay", DURATION, f"Delay between {steps} (default 0s)", "delay_seconds"),
        Option("failure-action", actions, f"Action on {name} failure (default pause)", "failure_action"),
        Option(
            "monitor",
            DURATION,
            f"Duration after each task {name} to monitor for failure (default 5s)",
            "monitor_seconds",
        ),
        Option("max-failure-ratio", RATIO, f"Failure rate to tolerate during {one} (default 0)", "max_failure_ratio"),
        Option(
            "order",
            UPDATE_ORDER,
            f"{name.title()} order (default stop-first; start-first if routed and stateless)",
            "order",
        ),
        Option(
            "progress-deadline",
            DURATION,
            "Fail a task after this long without progress (default 10m; 0: never)",
            "progress_deadline_seconds",
        ),
    )
    return tuple(option._replace(names=f"--{name}-{option.names}") for option in options)


CONTAINER = (
    Option(
        "--entrypoint", "TEXT", "Overwrite the image's default entrypoint", "command", partial(words_of, "--entrypoint")
    ),
    Option("-w --workdir", "TEXT", "Working directory inside the container", "dir"),
    Option("-u --user", "TEXT", "Username or UID (format: <name|uid>[:<group|gid>])", "user"),
    Option("--hostname", "TEXT", "Container hostname", "hostname"),
    Option("-t --tty/--no-tty", "", "Allocate a pseudo-TTY", "tty"),
    Option(
        "--init/--no-init", "", "Run an init inside each container that forwards signals and reaps processes", "init"
    ),
    Option("--read-only/--no-read-only", "", "Mount the container's root filesystem read-only", "read_only"),
    Option(
        "--userns",
        OneOf("mode", {AUTO: AUTO, OF_THE_NODE: OF_THE_NODE, "default": ""}),
        "With auto, the containers' users are unprivileged on the node; default follows the cluster's setting",
        "user_namespace",
    ),
    Option(
        "--storage-opt",
        Parsed("size=SIZE", lambda text: parse_layer_limit(parse_labels([text], what="storage option"))),
        "Limit the size of the main container's writable layer (size=0: no limit)",
        "layer_limit_bytes",
    ),
    Option("--oom-score-adj", INT, "Tune the host's OOM preferences (-1000 to 1000)", "oom_score_adj"),
    Option("--stop-signal", "TEXT", "Signal to stop the container", "stop_signal"),
    Option(
        "--stop-grace-period",
        DURATION,
        "Time to wait before force killing a container (default 10s)",
        "stop_grace_period_seconds",
    ),
)
LIMITS = (
    Option("--limit-cpu", CPUS, "Limit CPUs", "nano_cpus"),
    Option("--limit-memory", BYTES, "Limit memory", "memory_bytes"),
    Option(
        "--memory-swap", SWAP, "Swap limit, in addition to the memory limit (default 0; -1: unlimited)", "swap_bytes"
    ),
    Option("--limit-pids", COUNT, "Limit the number of processes (0: no limit)", "pids", lambda n: n or PIDS_MAX),
)
RESERVATIONS = (
    Option("--reserve-cpu", CPUS, "Reserve CPUs", "nano_cpus"),
    Option("--reserve-memory", BYTES, "Reserve memory", "memory_bytes"),
    Option("--reserve-pids", COUNT, "Reserve a number of processes", "pids"),
)
PLACEMENT = (
    Option(
        "--strategy",
        PLACEMENT_STRATEGY,
        "Placement strategy: prefer the emptiest or the fullest node that fits (default spread)",
        "strategy",
    ),
    Option(
        "--priority",
        INT,
        "Scheduling priority: pending tasks with a higher one are placed first (default 0)",
        "priority",
    ),
    Option("--replicas-max-per-node", COUNT, "Maximum number of tasks per node (0: no limit)", "max_replicas"),
)
RESTART_POLICY = (
    Option("--restart-condition", RESTART_CONDITION, "Restart when the condition is met (default any)", "condition"),
    Option("--restart-delay", DURATION, "Delay between restart attempts (default 5s)", "delay_seconds"),
    Option(
        "--restart-max-attempts", COUNT, "Maximum number of restarts before giving up (0: no limit)", "max_attempts"
    ),
    Option(
        "--restart-max-delay",
        DURATION,
        "Maximum restart delay in a crash loop (default 1m; 0: no back-off)",
        "max_delay_seconds",
    ),
    Option("--restart-window", DURATION, "Window used to evaluate the restart policy (0: unbounded)", "window_seconds"),
)
UPDATE_CONFIG = (
    *_rollout_options("update", UPDATE_FAILURE_ACTION, participle="updated", steps="updates", one="an update"),
    Option(
        "--update-canary",
        CANARY,
        "Canary steps: how many tasks are updated and verified before the rest, as in 1,25%",
        "canary",
    ),
)
ROLLBACK_CONFIG = _rollout_options(
    "rollback", ROLLBACK_FAILURE_ACTION, participle="rolled back", steps="task rollbacks", one="a rollback"
)
MOVE_CONFIG = (
    Option(
        "--move-parallelism",
        COUNT,
        "Maximum number of tasks moved off drained nodes simultaneously (default 0: a quarter of them)",
        "parallelism",
    ),
    Option(
        "--move-order",
        UPDATE_ORDER,
        "Order in which a task is moved (default start-first; stop-first with a writable mount)",
        "order",
    ),
    Option(
        "--rebalance",
        REBALANCE,
        "Whether to rebalance the service when a node joins or returns (default manual)",
        "rebalances",
    ),
)
_FAILOVER_OPTION = Option(
    "--failover",
    FAILOVER,
    "safe waits for a replica's data, and until its old task has stopped writing; always starts it on another node, "
    "even with empty volumes or as a second writer (default safe)",
)
_VOLUME_POLICY_OPTION = Option(
    "--volume-policy",
    VOLUME_POLICY,
    "Earlier spelling of --failover: wait is safe, and empty is always",
    "volume_policy",
)
_STABLE_SLOTS_OPTION = Option(
    "--stable-slots",
    STABLE_SLOTS,
    "Keep the replicas numbered 1 to N and replace them stop-first; ordered also starts and removes them one "
    "at a time (default none)",
    "stable_slots",
)
_TIME_LIMIT_OPTION = Option(
    "--time-limit", DURATION, "Stop and fail a job's run after this long (default 0s: no limit)", "time_limit_seconds"
)
SERVICE = (_VOLUME_POLICY_OPTION, _STABLE_SLOTS_OPTION, _TIME_LIMIT_OPTION)
SCHEDULE = (
    Option(
        "--cron",
        "TEXT",
        'Cron schedule of a job: minute hour day-of-month month day-of-week ("" removes it)',
        "expression",
    ),
    Option("--cron-time-zone", "TEXT", "Time zone of the schedule (default UTC)", "time_zone"),
    Option(
        "--cron-concurrency",
        CONCURRENCY,
        "What to do when a run is due while another is active (default forbid)",
        "concurrency",
    ),
    Option(
        "--cron-missed-run-window",
        DURATION,
        "How late a missed run may still start (default 5m)",
        "missed_run_window_seconds",
    ),
    Option(
        "--cron-keep-completed",
        COUNT,
        "Number of completed runs to keep besides the last run (default 3)",
        "keep_completed",
    ),
    Option(
        "--cron-keep-failed", COUNT, "Number of failed runs to keep besides the last run (default 1)", "keep_failed"
    ),
    Option("--cron-suspend/--no-cron-suspend", "", "Suspend the schedule", "suspended"),
)

_SHARED: OptionGroups = {
    COMMON_OPTIONS: (
        Option("--replicas", COUNT, "Number of tasks"),
        wait_options("the service converges"),
        Option("-q --quiet", "", "Suppress progress output"),
    ),
    "Container": CONTAINER,
    "Network": (
        Option(
            "--endpoint-mode",
            click.Choice(["vip", "dnsrr"]),
            "Endpoint mode: the name resolves to one virtual IP, or to the IPs of all tasks (default vip)",
        ),
        Option("--domainname", "TEXT", "Container domain name"),
    ),
    "Storage": (
        _FAILOVER_OPTION,
        _VOLUME_POLICY_OPTION,
    ),
    "Health checks and graceful stop": HEALTH_OPTIONS,
    "Resources": (*LIMITS, *RESERVATIONS),
    "Scaling and placement": (
        Option(
            "--autoscale",
            "min=…,max=…,cpu=…",
            "Scale by usage per task: min, max, cpu (70% or 0.5), memory (80% or 512M), cpu_pressure (20%), "
            "scale_down_after (default 5m)",
        ),
        Option("--no-autoscale", "", "Turn autoscaling off and keep the current number of tasks"),
        _STABLE_SLOTS_OPTION,
        *PLACEMENT,
        *MOVE_CONFIG,
    ),
    "Updates and rollbacks": (*UPDATE_CONFIG, *ROLLBACK_CONFIG),
    "Restarts": RESTART_POLICY,
    "Jobs and schedules": (
        *SCHEDULE,
        _TIME_LIMIT_OPTION,
        Option("--max-concurrent", COUNT, "Number of job tasks to run concurrently (default all)"),
    ),
    "Security and devices": (
        Option("--cap-add", "TEXT...", "Add Linux capabilities"),
        Option("--cap-drop", "TEXT...", "Drop Linux capabilities"),
        Option(
            "--security-opt",
            "TEXT...",
            "Security options: no-new-privileges=false (for sudo), seccomp=FILE|unconfined, apparmor=NAME",
        ),
        *PRIVILEGE_OPTIONS,
    ),
    "CPU, memory and IO tuning": TUNING_OPTIONS,
    OTHER_OPTIONS: (
        Option(
            "--log-driver", "TEXT", f"Logging driver for the service: {', '.join(LOG_DRIVERS)} (default: each node's)"
        ),
        Option("--log-opt", "NAME=VALUE...", "Logging driver options"),
        _REGISTRY_AUTH,
        Option("--no-resolve-image", "", "Do not query the registry to resolve the image digest"),
        Option("--isolation", "TEXT", "Isolation mode of Windows containers: default, process or hyperv"),
        Option(
            "--credential-spec", "TEXT", "Managed service account of Windows containers: file://NAME or registry://NAME"
        ),
    ),
}
"""The groups of both commands, in the order of their help. A command's own options come first in each group."""

_ENV_FILE = click.option(
    "--env-file", multiple=True, type=click.Path(dir_okay=False), help="Read in a file of environment variables"
)
_CREATE: OptionGroups = {
    COMMON_OPTIONS: (
        Option("--name", "TEXT", "Service name"),
        Option(
            "-p --publish",
            "[[IP:]PUBLISHED:]TARGET[/PROTOCOL]...",
            "Publish a port, or route a host name: HOST[/PATH]:TARGET/https",
        ),
        Option("-e --env", "NAME[=VALUE]...", "Set environment variables"),
        _ENV_FILE,
        Option("--mount", "type=…,source=…,target=…...", "Attach a filesystem mount to the service"),
        Option("--secret", f"{_FILE_SYNTAX}...", "Specify secrets to expose to the service"),
        Option("--config", f"{_FILE_SYNTAX}...", "Specify configurations to expose to the service"),
        Option("--network", f"{_NETWORK_SYNTAX}...", "Network attachments"),
        Option("--mode", click.Choice(MODES), "Service mode (default replicated)"),
    ),
    "Resources": (Option("--generic-resource", "KIND=NUMBER...", "Reserve generic resources"),),
    "Scaling and placement": (
        Option("--constraint", "node.labels.NAME==VALUE...", "Placement constraints"),
        Option("--placement-pref", "spread=node.labels.NAME...", "Placement preferences"),
        Option(
            "--affinity",
            "service!=NAME[@node.labels.NAME]...",
            "Place tasks near (==) or away from (!=) another service",
        ),
    ),
    OTHER_OPTIONS: (
        Option("-l --label", "NAME=VALUE...", "Service labels"),
        Option("--container-label", "NAME=VALUE...", "Container labels"),
    ),
}

_UPDATE: OptionGroups = {
    COMMON_OPTIONS: (
        Option("--image", "TEXT", "Service image"),
        Option("--force", "", "Force update even if no changes require it"),
        Option("--rollback", "", "Roll back to the previous specification"),
        Option("--env-add", "NAME[=VALUE]...", "Add or update an environment variable"),
        Option("--env-rm", "NAME...", "Remove an environment variable"),
        Option(
            "--publish-add",
            "[[IP:]PUBLISHED:]TARGET[/PROTOCOL]...",
            "Add or update a published port, or a route: HOST[/PATH]:TARGET/https",
        ),
        Option(
            "--publish-rm",
            "[PUBLISHED:]TARGET[/PROTOCOL]...",
            "Remove a published port, all ports of a target, or a route by HOST[/PATH]",
        ),
    ),
    "Container": (Option("--args", "TEXT", "Command arguments"),),
    "Network": (
        Option("--network-add", f"{_NETWORK_SYNTAX}...", "Add a network, or update the service's aliases on it"),
        Option("--network-rm", "NAME|ID...", "Remove a network"),
    ),
    "Storage": (
        Option("--mount-add", "type=…,source=…,target=…...", "Add or update a mount on a service"),
        Option("--mount-rm", "TARGET...", "Remove a mount by its target path"),
        Option("--secret-add", f"{_FILE_SYNTAX}...", "Add or update a secret on a service"),
        Option("--secret-rm", "NAME...", "Remove a secret"),
        Option("--config-add", f"{_FILE_SYNTAX}...", "Add or update a config file on a service"),
        Option("--config-rm", "NAME...", "Remove a configuration file"),
    ),
    "Resources": (
        Option("--generic-resource-add", "KIND=NUMBER...", "Add or update a reserved generic resource"),
        Option("--generic-resource-rm", "KIND...", "Remove a reserved generic resource"),
    ),
    "Scaling and placement": (
        Option("--constraint-add", "CONSTRAINT...", "Add a placement constraint"),
        Option("--constraint-rm", "CONSTRAINT...", "Remove a placement constraint"),
        Option("--placement-pref-add", "spread=…...", "Add a placement preference"),
        Option("--placement-pref-rm", "spread=…...", "Remove a placement preference"),
        Option("--affinity-add", "AFFINITY...", "Add an affinity"),
        Option("--affinity-rm", "AFFINITY...", "Remove an affinity"),
    ),
    "Updates and rollbacks": (
        Option("--pause", "", "Pause the update in progress"),
        Option("--resume", "", "Resume a paused update"),
    ),
    OTHER_OPTIONS: (
        Option("--label-add", "NAME=VALUE...", "Add or update a service label"),
        Option("--label-rm", "NAME...", "Remove a service label"),
        Option("--container-label-add", "NAME=VALUE...", "Add or update a container label"),
        Option("--container-label-rm", "NAME...", "Remove a container label"),
    ),
}
_LISTS = {"Container": PROCESS_LISTS, "Network": DNS_LISTS, "Security and devices": DEVICE_LISTS}


def _with_shared(own: OptionGroups, *, is_update: bool) -> Decorator:
    groups = {title: [*own.get(title, ()), *shared] for title, shared in _SHARED.items()}
    assert own.keys() <= groups.keys()
    for title, lists in _LISTS.items():
        groups[title] += list_options(lists, is_update=is_update)
    return with_option_groups(groups)


registry_auth_option = with_options([_REGISTRY_AUTH])
create_options = _with_shared(_CREATE, is_update=False)
update_options = _with_shared(_UPDATE, is_update=True)
