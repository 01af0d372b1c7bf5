"""Archive Docker's swarm and leave it, and `pyswarm migrate decrypt`, which opens the archive.

The archive is a manager's `swarm` folder in the format of `pyswarm backup`: unless the swarm is autolocked, that folder
has the key to its own secrets.
"""

import asyncio
import json
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from pyswarm.cli.atomic_file import write_private_files
from pyswarm.cli.command_classes import Command
from pyswarm.cli.commands.confirmation import ask
from pyswarm.cli.input_files import decode_token
from pyswarm.cli.library.cluster_backup import load_or_create_key
from pyswarm.common.backup.backup_file import FRAME_BYTES_MAX, BackupReader, BackupWriter, new_key, parse_key
from pyswarm.common.backup.metadata import BackupMetadata
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.dedicated_thread import run_in_dedicated_thread
from pyswarm.common.concurrency.retry import poll
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.deploy.migrate.machines import Fleet, Machine
from pyswarm.deploy.migrate.plan.checks import LEAVING_LABEL, has_begun_leaving
from pyswarm.deploy.migrate.plan.records import Inventory
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.worker.docker.engine.errors import EngineFailure

_ARCHIVE_KIND: Final = "Docker"
_DEMOTION_SECONDS: Final = 120.0


async def leave_swarm(
    fleet: Fleet, inventory: Inventory, *, yes: bool, archive: Path | None, key_file: Path | None
) -> None:
    """The last manager leaves last, so that an interrupted run can be repeated."""
    if (manager := fleet.docker_manager) is None:
        return
    await _confirm(inventory, yes=yes)
    if not has_begun_leaving(inventory):
        _save_definitions(inventory, await _write_archive(manager, archive, key_file))
    await _demote_other_managers(manager)
    for machine in (*(m for m in fleet.machines if m is not manager and m.docker_node_id), manager):
        click.echo(f"Leaving Docker's swarm on {machine.name}")
        await machine.engine.call("POST", "/swarm/leave", action="leave", query={"force": "1"}, extra_seconds=120)
    for node in inventory.swarm.nodes:
        is_named = any(machine.docker_node_id == node.text("ID") for machine in fleet.machines)
        if not is_named and node.inner("Status").text("State") == "ready":
            click.echo(f"Run `docker swarm leave --force` on {node.inner('Description').text('Hostname')} yourself.")


async def _confirm(inventory: Inventory, *, yes: bool) -> None:
    swarm, target = inventory.swarm, inventory.target
    names = {item.spec.name for item in target.services}
    left = [f"service {service.name}" for service in swarm.services if service.name not in names]
    for kind, theirs, ours in (("secret", swarm.secrets, target.secrets), ("config", swarm.configs, target.configs)):
        names = {item.inner("Spec").text("Name") for item in theirs} - {item.spec.name for item in ours}
        left += [f"{kind} {name}" for name in sorted(names)]
    click.echo("The data is in pyswarm's storage. Leaving Docker's swarm deletes its services, secrets and configs.")
    if left:
        click.echo(f"These are not in pyswarm, and are only saved to files: {', '.join(left)}.")
    if yes:
        return
    refusal = FailedPrecondition(
        "cannot ask whether to leave Docker's swarm: standard input or standard error is not a terminal",
        remedy="To archive and leave it, run the same command with --yes.",
    )
    if not await run_in_dedicated_thread(lambda: ask("Archive and leave it?", refusal=refusal), name="prompt"):
        raise FailedPrecondition("Docker's swarm was not left", remedy="Run the same command when you are ready.")


async def _write_archive(manager: Machine, path: Path | None, key_file: Path | None) -> Path:
    cluster = manager.docker_info.inner("Swarm").inner("Cluster")
    swarm_id = cluster.text("ID")
    path = path or Path(f"docker-swarm-{swarm_id[:12]}.backup").absolute()
    if path == key_file or (path.exists() and not path.is_file()):
        raise InvalidArgument(
            f"{path} is the key file, or is not a regular file", remedy="Give --archive another path."
        )
    click.echo(f"Archiving Docker's swarm to {path}")
    tar = ("tar", "-czf", "-", "-C", manager.docker_info.text("DockerRootDir"), "--exclude=swarm/worker", "swarm")
    # tar fails if a file changes meanwhile, so the copy is consistent although dockerd runs.
    content = await manager.run(*tar, action="archive Docker's swarm")
    key = new_key() if key_file is None else load_or_create_key(key_file)
    writer = BackupWriter(path, parse_key(key), BackupMetadata(swarm_id, 0, SYSTEM_CLOCK.now(), _ARCHIVE_KIND))
    try:
        for offset in range(0, len(content), FRAME_BYTES_MAX // 2):
            writer.add(content[offset : offset + FRAME_BYTES_MAX // 2])
        if key_file is None:
            click.echo(f"\n    {key}\n\nStore this key separately: `pyswarm migrate decrypt` needs it.\n")
        writer.finish()
    except BaseException:
        writer.abort()
        raise
    if cluster.inner("Spec").inner("EncryptionConfig").flag("AutoLockManagers"):
        click.echo("The swarm is autolocked: keep its unlock key too.")
    return path


def _save_definitions(inventory: Inventory, archive: Path) -> None:
    """Only a running dockerd can read the archive, so the specs of the jobs that stay behind are written beside it."""
    names = {service.spec.name for service in inventory.target.services}
    if specs := [service.spec.sent for service in inventory.swarm.services if service.name not in names]:
        write_private_files(archive.parent, {f"{archive.name}.services.json": json.dumps(specs, indent=4)})
        click.echo(f"The definitions of the services that are not in pyswarm are in {archive}.services.json")


async def _demote_other_managers(manager: Machine) -> None:
    """If they left as managers, the last one would lose its quorum."""
    action, reason = "demote its other managers", "they are still members"

    async def is_only_manager() -> bool:
        nonlocal reason
        try:
            nodes = await manager.engine.get_list("/nodes", action=action)
            own = next(node for node in nodes if node.text("ID") == manager.docker_node_id)
            if LEAVING_LABEL not in (labels := own.inner("Spec").text_map("Labels")):
                await _update_node(manager, own, Labels={**labels, LEAVING_LABEL: "true"})
            others = [node for node in nodes if node is not own and "ManagerStatus" in node]
            if others and others[0].inner("Spec").text("Role") == "manager":
                await _update_node(manager, others[0], Role="worker")
        except (EngineFailure, Unavailable) as error:  # the leader changes, or a node was updated meanwhile
            reason = error.message
            return False
        return not others

    with suppress(TimeoutError):
        await asyncio.wait_for(poll(is_only_manager, interval_seconds=0.5), _DEMOTION_SECONDS)
        return
    raise Unavailable(f"Docker failed to {action}: {reason}", remedy="Check `docker node ls`, and try again.")


async def _update_node(manager: Machine, node: JsonObject, **changes: object) -> None:
    query, body = {"version": str(node.inner("Version").integer("Index"))}, {**node.inner("Spec").sent, **changes}
    await manager.engine.call(
        "POST", f"/nodes/{node.text('ID')}/update", action="update a node", query=query, body=body
    )


@click.command(
    cls=Command,
    help="Decrypt the archive of Docker's swarm. Writes the archive from `migrate finish` to standard output as a "
    ".tar.gz file.",
)
@click.option(
    "--key-file", type=click.Path(path_type=Path), metavar="FILE", help="File with the archive's key (default: prompt)"
)
@click.argument("archive", type=click.Path(path_type=Path))
def decrypt(key_file: Path | None, archive: Path) -> None:
    if sys.stdout.isatty():
        raise InvalidArgument("refusing to write an archive to a terminal", remedy="Pipe it to `tar -xzf -`.")
    key = decode_token(key_file.read_bytes()) if key_file else click.prompt("Key", hide_input=True, err=True)
    with BackupReader(archive, parse_key(key)) as reader:
        if reader.metadata.server_version != _ARCHIVE_KIND:
            raise InvalidArgument(f"{archive} is a backup of a pyswarm cluster", remedy="Use `pyswarm restore`.")
        sys.stdout.buffer.writelines(reader.chunks())
