"""Write the reference pages that are made of the code: `python docs/generate.py`, or `make docs`.

A test compares them with what this makes, so that they tell of every command, flag and key there is.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path

import click

from pyswarm.cli.examples import EXAMPLES
from pyswarm.cli.main import cli
from pyswarm.proto.codec.stack_file import vocabulary as v

REFERENCE = Path(__file__).with_name("reference")


def pages() -> Mapping[str, str]:
    """Return each page by its file's name."""
    return {"commands.md": commands(), "stack-files.md": stack_files()}


# --- commands

_COMMANDS = """# Commands

`pyswarm COMMAND --help` tells the same. `swarm init` and `init` are one command, as are `container ls` and `ps`,
`image rm` and `rmi`, and whatever else Docker's users type without the noun.

`pyswarm --host HOST COMMAND`, or `PYSWARM_HOST`, asks another machine's manager. What acts on a node's own containers,
images, volumes or daemons is typed on that node.

`pyswarm deploy` has [a page of its own](../guides/deploying.md).

Exit status: 0 when it is done, 1 when it could not be, 125 when the command was not understood, 130 after Ctrl-C.
`exec` ends as the program does.
"""


def commands() -> str:
    parts = [_COMMANDS]
    noun = ""
    for words in EXAMPLES:
        if " " in words and words.split()[0] != noun:
            noun = words.split()[0]
            parts.append(f"## `{noun}`\n")
        elif " " not in words and noun != "-":
            parts.append("## The cluster and this node\n" if not noun else "## More\n")
            noun = "-"
        parts.append(_command(words))
    return "\n".join(parts)


def _command(words: str) -> str:
    command = _find(words)
    usage = " ".join(command.collect_usage_pieces(click.Context(command)))
    rows = [f"| `{_cell(option)}` | {_cell(text)} |" for option, text in _options(command)]
    table = ["", "| option | what it does |", "|---|---|", *rows] if rows else []
    told = (command.help or "").strip()
    return "\n".join(
        [f"### {words}", "", told, "", "```", f"pyswarm {words} {usage}", EXAMPLES[words], "```", *table, ""]
    )


def _find(words: str) -> click.Command:
    found: click.Command = cli
    for word in words.split():
        assert isinstance(found, click.Group)
        below = found.get_command(click.Context(found), word)
        assert below is not None, words
        found = below
    return found


def _options(command: click.Command) -> Iterator[tuple[str, str]]:
    context = click.Context(command, max_content_width=10_000, terminal_width=10_000)
    for parameter in command.params:
        record = parameter.get_help_record(context) if isinstance(parameter, click.Option) else None
        if record is not None:
            yield record


def _cell(text: str) -> str:
    return " ".join(text.split()).replace("|", "\\|")


# --- stack files

_STACK_FILES = """# Keys of stack files

A stack file is a Compose file, version 3 or without a version. Keys mean what the Compose specification says; those
marked *ours* exist here alone and are explained [below](#ours). A key that is ignored is warned of, one that is refused
stops the deploy before anything is changed. [Bringing a Compose file](../guides/compose-files.md) has examples.
Privileges and devices need [a node that allows them](container-security.md#what-services-may-have).
"""

_SECTIONS: Mapping[str, v.Vocabulary] = {
    "top level": v.TOP,
    "services.NAME": v.SERVICE,
    "….healthcheck, ….readiness": v.HEALTHCHECK,
    "….depends_on.NAME": v.DEPENDENCY,
    "….env_file": v.ENV_FILE,
    "….logging": v.LOGGING,
    "….ulimits.NAME": v.ULIMIT,
    "….pre_stop": v.PRE_STOP,
    "….devices": v.DEVICE,
    "….gpus, ….deploy.resources.reservations.devices": v.DEVICE_REQUEST,
    "….blkio_config": v.BLKIO,
    "….ports": v.PORT,
    "….volumes": v.MOUNT,
    "….volumes.bind": v.BIND,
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
    "….deploy.schedule": v.SCHEDULE,
    "networks.NAME": v.NETWORK,
    "networks.NAME.external": v.EXTERNAL,
    "networks.NAME.ipam": v.IPAM,
    "networks.NAME.ipam.config": v.SUBNET,
    "volumes.NAME": v.VOLUME,
    "secrets.NAME, configs.NAME": v.PAYLOAD,
}

_OURS: Mapping[str, str] = {
    "readiness": "a health check whose failure keeps new connections away and leaves the task running",
    "drain_delay": "how long a task that is to stop goes on while nobody new is sent to it",
    "move_config": "how tasks may be moved to other nodes, by a drain or to spread them again",
    "volume_policy": "while the node with its volumes is away: `wait` for it, or start elsewhere with `empty` ones",
    "schedule": "when a job runs: five cron fields and what goes with them",
    "affinities": "services to be near to or away from, as `service!=db` or `service==cache@node.labels.zone`",
    "strategy": "`spread` (the emptiest node) or `binpack` (the fullest that fits)",
    "priority": "of tasks that wait at the same time, the highest chooses its node first",
    "max_delay": "the longest pause between restarts, up to which it doubles; 0 for no pause",
    "progress_deadline": "how long a task may make no progress before it has failed; 0 for never",
    "canary": "how many tasks are updated first, and watched: a list of numbers or percentages",
    "propagation": "`rolling` replaces the tasks for a new version, `in-place` the file in them",
    "signal": "what a program is sent when its file was replaced in place",
}


def stack_files() -> str:
    parts = [_STACK_FILES]
    for where, keys in _SECTIONS.items():
        parts += [f"## `{where}`" if where != "top level" else "## Top level", ""]
        taken = ", ".join(f"`{key}`" + (" (*ours*)" if key in _OURS else "") for key in sorted(keys.supported))
        parts += [f"Carried out: {taken}.", ""]
        if others := {**keys.ignored, **keys.refused}:
            rows = [
                f"| `{key}` | {'ignored' if key in keys.ignored else 'refused'} | {_cell(others[key])} |"
                for key in sorted(others)
            ]
            parts += ["| key | | why, or what to do instead |", "|---|---|---|", *rows, ""]
    parts += [
        "## Ours",
        "",
        "| key | meaning |",
        "|---|---|",
        *(f"| `{key}` | {text} |" for key, text in _OURS.items()),
        "",
    ]
    return "\n".join(parts)


if __name__ == "__main__":
    for name, text in pages().items():
        (REFERENCE / name).write_text(text)
