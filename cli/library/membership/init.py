"""Make this node the first manager of a new cluster."""

import asyncio
from collections.abc import Collection, Sequence
from typing import Any, NamedTuple

from pyswarm.cli import notices
from pyswarm.cli.client.control import connect
from pyswarm.cli.client.local.daemon import ensure_running
from pyswarm.cli.client.local.supervisor import ask
from pyswarm.cli.client.nodes.join import REPLY_TIMEOUT_SECONDS, is_node_already
from pyswarm.cli.library.membership.if_needed import check_existing_node, check_flags_match
from pyswarm.cli.settings import Settings
from pyswarm.common.clients.ca_status import external_ca_warnings
from pyswarm.common.heartbeat_timing import FIRST_SESSION_SECONDS
from pyswarm.common.node.addresses import with_port
from pyswarm.common.node.advertising import is_assigned
from pyswarm.common.values.network_address import is_public_ipv4
from pyswarm.proto.errors import FailedPrecondition, Locked, Unavailable
from pyswarm.proto.model.networks import DEFAULT_DATA_PATH_PORT
from pyswarm.proto.ports import API_PORT


class NewCluster(NamedTuple):
    """`remote` is the HOST:PORT that other nodes join. `unlock_key` is None without autolock."""

    node_id: str
    remote: str
    worker_token: str
    unlock_key: str | None
    is_behind_nat: bool
    warnings: Sequence[str]


class ExistingManager(NamedTuple):
    node_id: str


async def init_cluster(
    settings: Settings, *, if_needed: bool, given: Collection[str], **options: Any
) -> NewCluster | ExistingManager:
    """`options` are fields of pyswarmd's request. With `if_needed`, an existing manager must match the `given` ones."""
    await ensure_running(settings)
    try:
        reply = await ask(settings, "init", timeout_seconds=REPLY_TIMEOUT_SECONDS, say=notices.note, **options)
    except FailedPrecondition as error:
        if not (if_needed and is_node_already(error)):
            raise
        return ExistingManager(await _check_existing_manager(settings, options, given))

    async with connect(Settings(settings.paths)) as client:
        root_ca = (await client.cluster()).root_ca
        key = await client.unlock_key()
        # Init succeeds with one working external CA, so warn now if another one is misconfigured.
        warnings = await external_ca_warnings(client.channel) if len(root_ca.external_cas) > 1 else []

    remote = with_port(options.get("advertise_name") or options["advertise_addr"], options.get("port", API_PORT))
    address = options["advertise_addr"]
    return NewCluster(
        node_id=reply["node_id"],
        remote=remote,
        worker_token=root_ca.join_tokens.worker,
        unlock_key=key,
        is_behind_nat=is_public_ipv4(address) and not is_assigned(address),
        warnings=warnings,
    )


async def _check_existing_manager(settings: Settings, options: dict[str, Any], given: Collection[str]) -> str:
    """Return this node's id once its manager responds. Raises FailedPrecondition if it differs from the request.

    Only the cluster settings that are fixed at creation are compared: administrators may have changed the others.
    """
    node = check_existing_node(settings, options, given)
    if not node.is_manager:
        raise FailedPrecondition(
            "This node is already part of a cluster, as a worker.", remedy='Use "pyswarm leave" to leave it first.'
        )
    now = asyncio.get_running_loop().time
    deadline = now() + FIRST_SESSION_SECONDS
    while True:
        try:
            async with connect(Settings(settings.paths)) as client:
                spec = (await client.cluster(with_tokens=False)).spec
            break
        except Locked:
            notices.note("This manager is locked: the cluster's settings were not compared.")
            return node.node_id
        except Unavailable:
            # After a boot, this command may run before the manager and its peers are up.
            if now() >= deadline:
                raise
            await asyncio.sleep(1.0)
    if port := options.get("data_path_port"):
        check_flags_match({"data-path-port": (spec.data_path_port or DEFAULT_DATA_PATH_PORT, port)})
    return node.node_id
