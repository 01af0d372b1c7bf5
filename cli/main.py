"""Entry point of `pyswarm`: the command table, global options, and the top-level error handler."""

import gc
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from pyswarm.cli.failure import EXIT_INTERRUPTED, StderrListener, explain
from pyswarm.cli.lazy_group import Heading, Lazy, LazyGroup
from pyswarm.cli.notices import listening
from pyswarm.cli.output import escaped_streams, flush_or_discard_output, prepare
from pyswarm.cli.settings import select_settings
from pyswarm.common import set_up_process
from pyswarm.proto.errors import SwarmError
from pyswarm.proto.version import VERSION

_CLUSTER: Mapping[str, Lazy] = {
    "init": Lazy(".membership.init:init", "Start a new cluster, with this node as its first manager"),
    "join": Lazy(".membership.join:join", "Join a cluster as a worker or a manager"),
    "join-token": Lazy(".membership.join_token:join_token", "Show or rotate the token with which nodes join"),
    "update": Lazy(".membership.update:update", "Update the cluster's settings"),
    "ca": Lazy(".membership.ca:ca", "Display or rotate the root CA certificate"),
    "docker-certificate": Lazy(
        ".membership.docker_certificate:docker_certificate", "Issue a TLS certificate for the Docker API"
    ),
    "unlock": Lazy(".membership.unlock:unlock", "Unlock this node's manager"),
    "unlock-key": Lazy(".membership.unlock:unlock_key", "Show or rotate the unlock key"),
    "backup": Lazy(".membership.backup:backup", "Back up the cluster state, without volumes, to a file"),
    "restore": Lazy(".membership.backup:restore", "Restore a cluster from a backup"),
    "leave": Lazy(".membership.leave:leave", "Take this node out of the cluster"),
}

_ALL: Mapping[str, Lazy] = {
    **_CLUSTER,
    "up": Lazy(".compose.up:up", "Build and deploy the Compose project in this folder"),
    "down": Lazy(".compose.down:down", "Remove the services and networks of a Compose project"),
    "compose": Lazy(".compose.compose:compose", "Manage the project in this folder, as Docker Compose does"),
    "run": Lazy(".containers.run:run_container", "Run a container on this node, with or without a cluster"),
    "ps": Lazy(".containers.container:list_containers", "List this node's containers (for a project: `compose ps`)"),
    "logs": Lazy(".containers.logs:logs", "Show a container's logs (for a project: `compose logs`)"),
    "exec": Lazy(".containers.exec:execute", "Run a command in a container (for a project: `compose exec`)"),
    "node": Lazy(".nodes.node:node", "Manage the cluster's nodes"),
    "service": Lazy(".services.service:service", "Manage services: containers that the cluster keeps running"),
    "stack": Lazy(".stacks.stack:stack", "Deploy and manage stacks from Compose or Kubernetes files"),
    "network": Lazy(".networks.network:network", "Manage networks"),
    "route": Lazy(".routes.route:route", "Show the HTTP and HTTPS routes from host names to services"),
    "proxy": Lazy(".routes.proxy:proxy", "Manage the proxy that serves routes"),
    "notify": Lazy(".monitoring.notify:notify", "Manage notifications by mail, chat and webhook"),
    "secret": Lazy(".secrets_and_configs:secret", "Manage secrets: passwords and keys for services"),
    "config": Lazy(".secrets_and_configs:config", "Manage configs: configuration files for services"),
    "container": Lazy(".containers.container:container", "Manage the containers on this node"),
    "image": Lazy(".images.image:image", "Manage the images on this node"),
    "build": Lazy(".images.build:build", "Build an image from a Dockerfile"),
    "builder": Lazy(".images.build_cache:builder", "Manage builds and the build cache"),
    "volume": Lazy(".volumes.volume:volume", "Manage volumes, their backups and their moves"),
    "data": Lazy(".volumes.data:data", "List and bring back saved data"),
    "inspect": Lazy(".inspect:inspect", "Return low-level information on objects"),
    "user": Lazy(".users.user:user", "Manage users and their keys"),
    "context": Lazy(".contexts.context:context", "Connect this machine to remote clusters, and choose one"),
    "whoami": Lazy(".users.whoami:whoami", "Show the current user, role and cluster"),
    "login": Lazy(".images.login:login", "Log in to a registry"),
    "logout": Lazy(".images.login:logout", "Log out from a registry"),
    "events": Lazy(".monitoring.events:events", "Stream real-time events from the cluster"),
    "audit": Lazy(".users.audit:audit", "Show who changed what, and what was refused"),
    "dashboard": Lazy(".monitoring.dashboard:dashboard", "Show the cluster in a browser"),
    "top": Lazy(".monitoring.usage:top", "Show the cluster's busiest tasks, or a container's processes"),
    "why": Lazy(".why:why", "Explain the state of a task, a service or a node"),
    "alerts": Lazy(".monitoring.alerts:alerts", "List what is wrong in the cluster now"),
    "metrics": Lazy(".monitoring.metrics:metrics", "Print or serve the cluster's metrics for Prometheus"),
    "raft": Lazy(".membership.raft:raft", "Show Raft status and rotate its encryption key"),
    "info": Lazy(".info:info", "Show this node, its daemons and its cluster"),
    "doctor": Lazy(".doctor:doctor", "Check this machine and its connectivity to the managers"),
    "version": Lazy(".version:version", "Show the client and server versions"),
    "completion": Lazy(".completion:completion", "Print a shell completion script"),
    "deploy": Lazy(
        "pyswarm.deploy.machines.commands.deploy:deploy", "Create and upgrade a cluster on AWS, on Azure or over ssh"
    ),
    "migrate": Lazy("pyswarm.deploy.migrate.commands:migrate", "Move a Docker swarm or a Compose host to pyswarm"),
    "lab": Lazy("pyswarm.deploy.lab.cli:lab", "Run a whole cluster on this machine, for testing"),
    "swarm": Lazy("pyswarm.cli.main:swarm", "Docker's prefix for init, join and the other cluster commands"),
    "system": Lazy("pyswarm.cli.main:system", "Show disk usage and remove unused data"),
}

_SHORTCUTS: Mapping[str, Lazy] = {
    name: Lazy(f".{target}", f"Alias for `{words}`")
    for name, words, target in (
        ("attach", "container attach", "containers.attach:attach"),
        ("commit", "container commit", "images.commit_export:commit"),
        ("diff", "container diff", "images.commit_export:diff"),
        ("export", "container export", "images.commit_export:export"),
        ("import", "image import", "images.commit_export:import_image"),
        ("cp", "container cp", "containers.cp:copy"),
        ("create", "container create", "containers.run:create"),
        ("kill", "container kill", "containers.lifecycle:kill"),
        ("pause", "container pause", "containers.lifecycle:pause"),
        ("port", "container port", "containers.standalone:port"),
        ("rename", "container rename", "containers.standalone:rename"),
        ("restart", "container restart", "containers.standalone:restart"),
        ("rm", "container rm", "containers.lifecycle:remove"),
        ("start", "container start", "containers.launch:start"),
        ("stats", "container stats", "containers.stats:stats"),
        ("stop", "container stop", "containers.lifecycle:stop"),
        ("unpause", "container unpause", "containers.lifecycle:unpause"),
        ("wait", "container wait", "containers.logs:wait"),
        ("history", "image history", "images.image:history"),
        ("images", "image ls", "images.image:list_images"),
        ("load", "image load", "images.transfer:load"),
        ("pull", "image pull", "images.image:pull"),
        ("push", "image push", "images.transfer:push"),
        ("rmi", "image rm", "images.image:remove"),
        ("save", "image save", "images.transfer:save"),
        ("tag", "image tag", "images.image:tag"),
    )
}
"""Docker's top-level shortcuts, such as `rmi` for `image rm`."""

_HEADINGS = (
    Heading("Everyday commands", "up down ps logs exec why dashboard init join"),
    Heading("Applications", "compose stack service route volume network secret", more="config data proxy"),
    Heading(
        "Containers and images",
        "run build container image",
        more=f"builder login logout inspect system {' '.join(sorted(_SHORTCUTS))}",
    ),
    Heading(
        "Cluster and access",
        "node join-token update backup user context deploy migrate lab",
        more="leave restore whoami raft ca unlock unlock-key docker-certificate swarm",
    ),
    Heading(
        "Monitoring and diagnosis", "alerts doctor info top", more="events audit metrics notify version completion"
    ),
)
_NEXT_STEPS = """\b
To start: `pyswarm init` as root, then `pyswarm up` beside a compose.yaml.
If something does not run, `pyswarm why NAME` and `pyswarm doctor` say why.
`pyswarm COMMAND --help` explains any command above, with an example."""

_ALTERNATIVES: Mapping[str, str] = {
    "buildx": "`pyswarm build` has the options of `docker buildx build`.",
}
"""Hints for Docker commands that pyswarm does not have."""


class _Root(LazyGroup):
    """Escapes what commands print, and turns every error into text on standard error and an exit status."""

    owns_process = False

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        command = super().get_command(ctx, cmd_name)
        if self.owns_process:
            gc.freeze()  # the imports of `up` nearly reach the collector's threshold, and scanning them takes 20 ms
        return command

    @escaped_streams()
    @listening(StderrListener())
    def main(self, args: Sequence[str] | None = None, **options: Any) -> Any:  # type: ignore[override]
        options.pop("standalone_mode", None)
        try:
            status = super().main(args, standalone_mode=False, **options)
        except (click.Abort, KeyboardInterrupt):
            sys.exit(EXIT_INTERRUPTED)
        except (click.ClickException, SwarmError, OSError, UnicodeError) as error:
            # A broken pipe does not get here: Click exits with status 1 when the reader of our output closes it.
            text, exit_status = explain(error)
            click.echo(text, err=True)
            sys.exit(exit_status)
        sys.exit(status if isinstance(status, int) else 0)


@click.group(
    "pyswarm",
    cls=_Root,
    lazy={**_ALL, **_SHORTCUTS},
    headings=_HEADINGS,
    epilog=_NEXT_STEPS,
    alternatives=_ALTERNATIVES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120},
    help="Run containers on one machine or a cluster, with Docker's commands.",
)
@click.version_option(VERSION, "-v", "--version", message="%(prog)s version %(version)s")
@click.option(
    "--root", envvar="PYSWARM_ROOT", default="/", metavar="DIR", help="Root directory of this node's files (default /)."
)
@click.option("-H", "--host", default="", metavar="HOST[:PORT]", help="Address of the manager to connect to.")
@click.option("-c", "--context", default="", metavar="NAME", help="Context to use instead of the current one.")
@click.option("--node", default="", metavar="HOST", help="In a lab, act as on this host (default m1).")
@click.pass_context
def cli(ctx: click.Context, root: str, host: str, context: str, node: str) -> None:
    ctx.obj = select_settings(root=root, host=host, context=context, node=node)
    if node:
        from pyswarm.cli.client.local.local_only import require_local_node

        require_local_node(ctx.obj)


swarm = LazyGroup(
    "swarm",
    lazy=_CLUSTER,
    headings=[Heading("Commands", " ".join(_CLUSTER))],
    help="Manage the cluster. These commands also work without `swarm`.",
)


system = LazyGroup(
    "system",
    lazy={
        **{name: _ALL[name] for name in ("info", "events")},
        "df": Lazy(".disk_usage:disk_usage", "Show this node's disk usage"),
        "prune": Lazy(".prune:prune_system", "Remove unused data from this node"),
    },
    help="Manage this node. `info` and `events` also work without `system`.",
)


def main() -> None:
    # Imports create many objects but no garbage. With this threshold, only long-running commands run the collector.
    gc.set_threshold(100_000)
    cli.owns_process = True
    set_up_process()
    prepare()
    try:
        cli(prog_name="pyswarm")
    finally:
        flush_or_discard_output()
        # Keep the interpreter from collecting every module and class at exit.
        gc.freeze()
