"""Generate the references of commands, stack files, Kubernetes fields, alerts and metrics from the code: `make docs`.

A test compares the committed pages with this output, so that they list every command, flag and key.
"""

from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from pathlib import Path
from string import Formatter

import click

from pyswarm.cli.command_classes import option_groups
from pyswarm.cli.compose import known_keys as v
from pyswarm.cli.examples import EXAMPLES
from pyswarm.cli.kubernetes.catalog import TABLES
from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.kinds import KINDS
from pyswarm.cli.lazy_group import ListedGroup
from pyswarm.cli.main import cli
from pyswarm.cli.metrics.catalog import METRICS, PREFIX
from pyswarm.common.alerts import catalogue
from pyswarm.common.values.routes import EXPIRING_DAYS

REFERENCE = Path(__file__).with_name("reference")


def pages() -> Mapping[str, str]:
    """Return each page by its file's name."""
    return {
        "commands.md": commands(),
        "stack-files.md": stack_files(),
        "kubernetes.md": kubernetes(),
        "alerts.md": alerts(),
        "metrics.md": metrics(),
    }


# --- commands

_COMMANDS = """# Commands

`pyswarm COMMAND --help` prints the same text. Docker's short forms are aliases: `init` for `swarm init`, `ps` for
`container ls`, `rmi` for `image rm`, and so on.

`pyswarm --context NAME COMMAND` manages a cluster [from another machine](../guides/users.md). On a manager,
`pyswarm --host HOST COMMAND`, or `PYSWARM_HOST`, connects to another manager. Commands that act on a
node's containers, images, volumes or daemons must run on that node, except that `exec`, `attach`, `cp`, `top`
and `logs` also [reach tasks on other nodes](exec.md).

`pyswarm deploy` has [its own guide](deployments.md).

The exit status is 0 on success, 1 on failure, 125 for a usage error and 130 after Ctrl-C. `exec` exits with the
program's status.
"""


def commands() -> str:
    return "\n".join([_COMMANDS, *_group_sections(cli, "")])


def _group_sections(group: click.Group, path: str) -> Iterator[str]:
    """Yield a group's commands in the order of its help. Those at the top level stand under its headings."""
    if not isinstance(group, ListedGroup):
        yield from _command_sections(path, group.list_commands(click.Context(group)))
        return
    listed = [(heading.title, f"{heading.commands} {heading.more}".split()) for heading in group.headings()]
    for title, names in listed:
        rows = [f"| {_link(f'{path} {name}'.strip())} | {_cell(group.summaries()[name])} |" for name in names]
        table = "\n".join([f"| {title if path else 'command'} | what it does |", "|---|---|", *rows, ""])
        yield from [table] if path else [f"## {title}\n", table, *_command_sections(path, names)]
    if path:
        hidden = [name for name, command in group.commands.items() if command.hidden]
        yield from _command_sections(path, [*(name for _, names in listed for name in names), *hidden])


def _command_sections(path: str, names: Iterable[str]) -> Iterator[str]:
    for words in (f"{path} {name}".strip() for name in names):
        if _documented_as(words) != words:
            continue
        command = _find(words)
        yield f"{'####' if path else '###'} {words}\n\n{(command.help or '').strip()}\n"
        if not isinstance(command, click.Group):
            usage = " ".join(command.collect_usage_pieces(click.Context(command)))
            example = EXAMPLES.get(words) or (command.epilog or "").rpartition("Example:")[2].strip()
            yield f"```\npyswarm {words} {usage}\n{example}\n```\n"
        for title, rows in option_groups(click.Context(command, help_option_names=[])).items():
            lines = (f"| `{_cell(option)}` | {_cell(text)} |" for option, text in rows)
            header = "option" if title == "Options" else title
            yield "\n".join([f"| {header} | what it does |", "|---|---|", *lines, ""])
        if isinstance(command, click.Group):
            yield from _group_sections(command, words)


def _link(words: str) -> str:
    return f"[`{words}`](#{_documented_as(words).replace(' ', '-')})"


def _documented_as(words: str) -> str:
    """Return the command under which an alias is described: `container ls` for `ps`. Others stand for themselves."""
    command = _find(words)
    return words if words in EXAMPLES else next((other for other in EXAMPLES if _find(other) is command), words)


@cache
def _find(words: str) -> click.Command:
    command: click.Command = cli
    for word in words.split():
        assert isinstance(command, click.Group)
        subcommand = command.get_command(click.Context(command), word)
        assert subcommand is not None, words
        command = subcommand
    return command


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


# --- stack files

_STACK_FILES = """# Stack file keys

A stack file is a Compose file; its `version` has no effect. Keys follow the Compose specification, except for
pyswarm's [extensions](#extensions). An ignored key causes a warning, and a refused key stops the deploy before
anything is changed. [Compose files](../guides/compose.md#deploy-a-swarm-stack-file) has examples.
Privileges and devices need [a node that allows them](container-security.md#what-services-may-have).
"""

_SECTIONS: Mapping[str, v.KnownKeys] = {
    "top level": v.TOP,
    "services.NAME": v.SERVICE,
    "….environment.NAME": v.SECRET_VARIABLE,
    "….pre_start": v.KnownKeys(v.PRE_START.supported),
    "….sidecars.NAME": v.KnownKeys(v.SIDECAR.supported),
    "….healthcheck, ….readiness": v.HEALTHCHECK,
    "….depends_on.NAME": v.DEPENDENCY,
    "….env_file": v.ENV_FILE,
    "….logging": v.LOGGING,
    "….credential_spec": v.CREDENTIAL_SPEC,
    "….ulimits.NAME": v.ULIMIT,
    "….post_start": v.POST_START,
    "….pre_stop": v.PRE_STOP,
    "….devices": v.DEVICE,
    "….gpus, ….deploy.resources.reservations.devices": v.DEVICE_REQUEST,
    "….blkio_config": v.BLKIO,
    "….ports": v.PORT,
    "….ports (route)": v.ROUTE,
    "….volumes": v.MOUNT,
    "….volumes.bind": v.BIND,
    "….volumes.task": v.TASK_VOLUME,
    "….volumes.tmpfs": v.TMPFS,
    "….volumes.volume": v.VOLUME_OPTIONS,
    "….secrets, ….configs": v.PAYLOAD_USE,
    "….networks.NAME": v.NETWORK_USE,
    "….deploy": v.DEPLOY,
    "….deploy.resources": v.RESOURCES,
    "….deploy.resources.limits": v.LIMITS,
    "….deploy.resources.reservations": v.RESERVATIONS,
    "….deploy.restart_policy": v.RESTART_POLICY,
    "….deploy.placement": v.PLACEMENT,
    "….deploy.update_config, ….deploy.rollback_config": v.UPDATE_CONFIG,
    "….deploy.move_config": v.MOVE_CONFIG,
    "….deploy.autoscale": v.AUTOSCALE,
    "….deploy.schedule": v.SCHEDULE,
    "networks.NAME": v.NETWORK,
    "networks.NAME.external": v.EXTERNAL,
    "networks.NAME.ipam": v.IPAM,
    "networks.NAME.ipam.config": v.SUBNET,
    "volumes.NAME": v.VOLUME,
    "secrets.NAME, configs.NAME": v.PAYLOAD,
}

_EXTENSIONS: Mapping[str, str] = {
    "readiness": "a health check whose failure keeps new connections away and leaves the task running",
    "drain_delay": "how long a stopping task keeps running after it has left load balancing",
    "move_config": "how tasks may be moved to other nodes, by a drain or a rebalance",
    "autoscale": "bounds and usage targets by which the number of replicas is [adjusted](scheduling.md#autoscaling)",
    "failover": "`safe` waits for a replica's data and for its old task to stop; `always` starts it elsewhere anyway",
    "volume_policy": "an earlier spelling of `failover`: `wait` is `safe`, and `empty` is `always`",
    "schedule": 'when a job runs: five cron fields, as in `schedule: "0 3 * * *"` (UTC), or a mapping with options',
    "affinities": "services to be near to or away from, as `service!=db` or `service==cache@node.labels.zone`",
    "strategy": "`spread` (the emptiest node) or `binpack` (the fullest that fits)",
    "priority": "the pending task with the highest priority is scheduled first",
    "max_delay": "the longest pause between restarts, up to which it doubles; 0 for no pause",
    "progress_deadline": "how long a task may make no progress before it has failed; 0 for never",
    "canary": "how many tasks are updated and monitored first: a list of numbers or percentages",
    "propagation": "`rolling` replaces the tasks for a new version, `in-place` the file in them",
    "signal": "the signal that a program gets when its file is replaced in place",
    "sidecars": "containers that run beside the main one in each task, by name; they inherit nothing",
    "sidecar": "the step of `pre_start` keeps running, as a sidecar, and the next starts once it is healthy",
    "inherit": "`false`: the step gets none of the service's variables, mounts, secrets and configs. "
    "As a route option: `true` or a path, for the protection and headers of that route, or `false` for none",
    "main_container": "the name of the service's own container among its companions; `main` by default",
    "fs_group": "a numeric group that all containers of a task are in, and that may write to its volumes",
    "run_as_non_root": "the container does not start if it would run as root",
    "expand_variables": "`$(NAME)` in variables and commands is replaced as in Kubernetes; write it as `$$(NAME)`",
    "secret": "`NAME: {secret: KEY}` in `environment` gives the variable the content of a top-level secret",
    "content_base64": "binary content of a secret or config",
    "headers": "sent with HTTP and HTTPS checks: a mapping, or a list of `Name: value`",
    "task": "options of a mount with `type: task`, which a task's containers share: `memory: true` and its `size`",
    "create_subpath": "create `subpath` if the volume lacks it",
    "ready_aliases": "names that resolve to the ready tasks, also if the service has a virtual IP",
    "task_aliases": "names of each task, ready or not, such as `db-{{.Task.Ordinal}}.db`",
    "port_map": "ports at which others on the network reach the task's ports: `{80: 8080, 53/udp: 5353}`",
    "host": "makes an entry of `ports` a [route](../guides/https.md) for this DNS name",
    "exact_path": "the route matches only its `path`, not the paths below it",
    "certificate": "a top-level secret with the route's own key and certificate chain in PEM",
    "redirect": "a [route option](routes.md#route-options): redirects permanently to this host",
    "basic_auth": "a route option: a top-level secret with users in htpasswd format",
    "allow": "a route option: the addresses and networks of the permitted clients",
    "cors_preflight": "a route option: CORS preflights need no password",
    "strip_prefix": "a route option: removes the route's `path` from requests",
    "sticky": "a route option: a cookie keeps each client on one task",
    "hsts": "a route option: `true` or a duration for `Strict-Transport-Security`",
    "response_headers": "a route option: headers to set, or with an empty value to remove",
    "compress": "a route option: gzip for text",
    "websocket_timeout": "a route option: the idle timeout of WebSockets; the route's `timeout` is that of requests",
    "max_body_size": "a route option: the largest request body",
    "backend": "a route option: the protocol of the tasks, such as `https` or `grpc`",
    "time_limit": "for a job: a run that lasts longer is stopped and fails",
    "persistent": "replicas keep their files, host name and addresses, as under Compose; the default under `up`",
    "member_group": "the services with this name are members of one clustered program; `none` opts out of the guess",
    "stable_slots": "`ordered` or `parallel`: the slots are always 1 to N; if ordered, each waits for the one below it",
    "max_concurrent": "how many tasks of a replicated job run at once; all by default",
}

_COMPANION_NOTE = (
    "The other keys of a service apply to the whole task and are refused here. Keys that a service ignores or refuses "
    "are treated the same way."
)


def stack_files() -> str:
    parts = [_STACK_FILES]
    for where, keys in _SECTIONS.items():
        parts += [f"## `{where}`" if where != "top level" else "## Top level", ""]
        supported = ", ".join(
            f"`{key}`" + (" (*extension*)" if key in _EXTENSIONS else "") for key in sorted(keys.supported)
        )
        parts += [f"Supported: {supported}.", ""]
        if where in ("….pre_start", "….sidecars.NAME"):
            parts += [_COMPANION_NOTE, ""]
        if others := {**keys.ignored, **keys.refused}:
            rows = [
                f"| `{key}` | {'ignored' if key in keys.ignored else 'refused'} | {_cell(others[key])} |"
                for key in sorted(others)
            ]
            parts += ["| key | | why, or what to do instead |", "|---|---|---|", *rows, ""]
    parts += [
        "## Extensions",
        "",
        "| key | meaning |",
        "|---|---|",
        *(f"| `{key}` | {text} |" for key, text in _EXTENSIONS.items()),
        "",
    ]
    return "\n".join(parts)


# --- Kubernetes

_KUBERNETES = """# Kubernetes kinds and fields

`pyswarm stack deploy` translates Kubernetes manifests into a [stack file](stack-files.md). This page lists what each
kind and field becomes, by the type names of Kubernetes' API reference. `pyswarm stack config` prints the result.

| treatment | meaning |
|---|---|
| supported | it is translated as described |
| without effect | it is accepted silently, since it changes nothing here |
| warned | it is ignored, with a warning |
| refused | it stops the deploy before anything is changed; `--skip KIND[/NAME]` leaves an object out |

Kinds and fields that are not listed are refused. Null and empty values count as absent. Every object may have `status`,
which has no effect. Older API versions are read like the current one, with its defaults.

## Kinds

| kind | API versions | treatment | result, or why |
|---|---|---|---|"""


def kubernetes() -> str:
    parts = [_KUBERNETES]
    parts += [
        f"| {name} | {', '.join(kind.versions)} | {kind.treatment} | {kind.effect} |" for name, kind in KINDS.items()
    ]
    for title, tables in TABLES.items():
        parts += ["", f"## {title}"]
        for fields in tables:
            parts += ["", f"### {fields.type_name}", "", "| field | treatment | result, why, or what to do |"]
            parts += ["|---|---|---|", *_field_rows(fields)]
    return "\n".join([*parts, ""])


def _field_rows(fields: Fields) -> Iterator[str]:
    """Yield a row for each group of fields that are treated alike."""
    groups: dict[tuple[str, str], list[str]] = {}
    for treatment, texts in (
        ("supported", fields.supported),
        ("without effect", dict.fromkeys(fields.without_effect, "")),
        ("warned", fields.warned),
        ("refused", fields.refused),
    ):
        for name, text in texts.items():
            defaults = " or ".join(f"`{value}`" for value in fields.defaults.get(name, ()))
            groups.setdefault((f"{treatment} unless {defaults}" if defaults else treatment, text), []).append(name)
    for (treatment, text), names in groups.items():
        yield f"| {', '.join(f'`{name}`' for name in names)} | {treatment} | {_cell(text)} |"


# --- alerts

_ALERTS = """# Alerts

The leader detects these problems for [`pyswarm alerts` and notifications](../guides/monitoring.md), and
[`pyswarm metrics --rules`](../guides/monitoring.md#set-up-prometheus) prints them for Prometheus. The columns "leader"
and "Prometheus" say how long a problem must last until its alert fires there. A dash means that it is not detected
there. The leader makes `PyswarmTasksFailing` and `PyswarmReplicasMissing` critical if no replica of the service lasts.

| alert | severity | problem | leader | Prometheus | run next |
|---|---|---|---|---|---|
"""

_CONDITIONS: Mapping[str, str] = {
    "PyswarmSlowFsync": f"The p99 of a manager's journal writes is over {catalogue.SLOW_FSYNC_SECONDS * 1000:g} ms.",
    "PyswarmNodeImpaired": "A node has a [condition](node-lifecycle.md), or cannot reach its peers.",
    "PyswarmDiskAlmostFull": f"A node's disk is over {catalogue.DISK_RATIO_MAX:.0%} full. Run the command there.",
    "PyswarmReplicasMissing": "Replicas of a service are not ready or in a [crash loop](services.md). "
    "One that has completed is not missing.",
    "PyswarmRouteDown": "No task serves a route, also because its service is scaled to 0 or matches no node.",
    "PyswarmUpdateRolledBack": "An update was rolled back automatically. Ends with the service's next change, "
    f"or after {catalogue.ROLLBACK_SECONDS // 3600} hours.",
    "PyswarmCronRunFailed": "The last run of a scheduled job failed or was missed. "
    "Ends when a run completes or it is suspended.",
    "PyswarmCronRunOverdue": "A run of a scheduled job is still active when the next is due, and has taken three times "
    "as long as the longest earlier one. Give the job a time limit.",
    "PyswarmContainerRestarting": "A standalone container has crashed 4 times in 15 minutes.",
    "PyswarmDaemonMemoryHigh": "A daemon uses more memory than its node's "
    "[reserve](node-lifecycle.md#the-systems-reserve). "
    "If the figure follows the load, raise the reserve. If it only grows, reboot the node and report a bug.",
    "PyswarmDaemonOpenFilesHigh": "A daemon is running out of file descriptors. If the figure follows the load, raise "
    "`LimitNOFILE` of `pyswarmd.service`. If it only grows, reboot the node and report a bug.",
    "PyswarmFeatureFailing": "A manager's loop keeps failing. Undo the last change of the object that the alert names, "
    "and report the traceback in that manager's log.",
    "PyswarmNodeCertificateExpiring": f"A node's certificate has less than {catalogue.EXPIRY_DAYS} days and "
    f"{catalogue.RENEWAL_RATIO:.0%} of its validity left.",
    "PyswarmRootCAExpiring": f"The root CA has less than {catalogue.EXPIRY_DAYS} days left.",
    "PyswarmVolumeBackupOverdue": "A scheduled backup is an hour late, or has been running for a day.",
    "PyswarmVolumeUnavailable": "A cluster volume is unavailable, lost or in conflict.",
    "PyswarmVolumeAlmostFull": "A cluster volume uses 80% of its limit.",
    "PyswarmVolumePoolAlmostFull": "The pool of a volume, or of its standby, is 80% full or lacks reserved space.",
    "PyswarmVolumeSnapshotOverdue": "A scheduled snapshot has failed, or is an hour late.",
    "PyswarmRouteErrors": f"Over {catalogue.ROUTE_ERROR_RATIO_MAX:.0%} of a route's requests, and at least "
    f"{catalogue.ROUTE_ERRORS_MIN} in {catalogue.RATE_WINDOW_SECONDS // 60} minutes, get a status of 500 or above.",
    "PyswarmRouteCertificateExpiring": f"A certificate has expired, or has less than {EXPIRING_DAYS} days left and "
    "is your own or fails to renew.",
}
"""For the rules whose summary does not state the condition."""


def alerts() -> str:
    assert _CONDITIONS.keys() <= catalogue.RULES.keys()
    return _ALERTS + "".join(map(_alert_row, catalogue.RULES.values()))


def _alert_row(rule: catalogue.AlertRule) -> str:
    problem = _CONDITIONS.get(rule.name) or _with_placeholders(rule.summary)
    hold = "-" if rule.hold_seconds is None else _short_duration(rule.hold_seconds)
    duration = (rule.duration or "0s") if rule.expression else "-"
    command = _with_placeholders(rule.command)
    return f"| `{rule.name}` | {rule.severity} | {_cell(problem)} | {hold} | {duration} | `{command}` |\n"


def _with_placeholders(text: str) -> str:
    return "".join(literal + (field or "").upper() for literal, field, _, _ in Formatter().parse(text))


def _short_duration(seconds: int) -> str:
    units = ((86400, "d"), (3600, "h"), (60, "m"))
    return next((f"{seconds // size}{unit}" for size, unit in units if seconds and not seconds % size), f"{seconds}s")


# --- metrics

_METRICS = f"""# Metrics

[`pyswarm metrics`](../guides/monitoring.md#set-up-prometheus) exports these. All names start with `{PREFIX}`.
The `task_` metrics need `--per-task`; a global service's `slot` is the node's ID.

- A figure that is not known has no series, rather than the value 0. A service's usage is complete if
  `service_tasks_sampled` equals `service_replicas_running`.
- Each node takes a sample of its usage every 5 s, or up to 20 s with 5,000 nodes. A sample that is older than three
  such periods is left out of sums, and `stats` shows it as `--`. A task's memory excludes its inactive page cache.
- A service's counters start from 0 with each new leader, and a manager's with its process, so use `rate` or `increase`.
  Apply `rate` before you add up a route's counters. Only `proxy_task` holds a task's ID, so deploys add no series.
- `service_oom_kills_total` counts one too many for a task that survives an OOM kill and fails later.
- The `volume_` metrics cover cluster volumes, and the local volumes that have a backup schedule or were backed up,
  restored or moved.
- If `manager_fsync_seconds` rises together with `manager_loop_lag_seconds`, the manager is short of CPU, and its disk
  may be fine.
- The exporter also runs on any machine with a context or a viewer's credentials. It then fails over between managers,
  but reports only `pyswarm_up 0` without a quorum. Each exporter raises its own copy of every alert.

| name | type | labels | meaning |
|---|---|---|---|
"""


def metrics() -> str:
    rows = (f"| `{name}` | {each.type} | {', '.join(each.labels)} | {each.help} |\n" for name, each in METRICS.items())
    return _METRICS + "".join(rows)


if __name__ == "__main__":
    for name, text in pages().items():
        (REFERENCE / name).write_text(text)
