"""Gather what `pyswarm info` shows: this node, its daemons and its cluster."""

import asyncio
from typing import Any

from pyswarm.cli.client.control import ControlClient, connect
from pyswarm.cli.client.local.local_only import reaches_node
from pyswarm.cli.client.local.node_files import node_file_reader
from pyswarm.cli.client.local.runtime_summary import runtime_summary
from pyswarm.cli.client.local.supervisor import STATUS_TIMEOUT_SECONDS, ask
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.info import (
    engine_node_settings_info,
    manager_info,
    network_info,
    node_info,
    settings_info,
)
from pyswarm.common.clients.ca_status import external_ca_warnings
from pyswarm.common.node.probes.full_disk import full_disk
from pyswarm.common.node.settings_file import effective_settings
from pyswarm.common.rules.network.floating_address import floating_holders, floating_problem
from pyswarm.proto.errors import Locked, SwarmError, Unavailable
from pyswarm.proto.model.objects import Cluster

LEADER_TIMEOUT_SECONDS = 2.0
"""How long to wait for the leader. Short, because users run `info` when there may be none."""


async def read_info(settings: Settings) -> dict[str, Any]:
    """Query pyswarmd, and the manager if there is one. A manager's failure is reported in the result."""
    if not reaches_node(settings):
        return await _query_manager(settings)
    status = await ask(settings, "status", timeout_seconds=STATUS_TIMEOUT_SECONDS)
    effective = effective_settings(settings.paths, node_file_reader(settings.paths))
    details = {**node_info(status), **await runtime_summary(settings), "Warnings": list(effective.warnings)}
    if status.get("engine_address"):
        details.pop("SecurityOptions", None)  # they describe pyswarm's runtime
        details |= engine_node_settings_info(effective.settings)
    else:
        details |= settings_info(effective.settings, data_root=status.get("data_root") or str(settings.paths.data_root))
    details["Warnings"] += (status.get("docker_api") or {}).get("troubles") or ()
    if (problem := status.get("trouble") or {}).get("message"):
        details["Error"] = "\n".join(filter(None, (problem["message"], problem["remedy"])))
    if status.get("role") == "manager" or settings.is_remote:
        try:
            cluster = await _query_manager(settings)
            details |= cluster | {"Warnings": [*cluster.get("Warnings", ()), *details["Warnings"]]}
        except SwarmError as error:
            details["Error"] = error.message if not isinstance(error, Locked) else f"{error.message}. {error.remedy}"
    for daemon in status.get("daemons") or ():
        # The daemon is in a restart loop: its last error is the root cause of any other.
        if last_error := daemon.get("says"):
            details["Error"] = last_error
    if (full := full_disk(settings.paths)) is not None:
        others = [line for line in details.get("Error", "").splitlines() if full.message not in line]
        details["Error"] = "\n".join((str(full), *others))
    return details


async def _query_manager(settings: Settings) -> dict[str, Any]:
    async with connect(settings) as client:
        response = await client.info()
        cluster = await _read_cluster(client) if response.leader_node_id else None
        details = {} if cluster is None else network_info(cluster.spec)
        warnings = list(response.warnings)
        if cluster is not None and (address := cluster.floating_address):
            nodes = await client.nodes()
            details |= {"FloatingAddress": address, "FloatingAddressHolders": floating_holders(address, nodes)}
            if (problem := floating_problem(address, nodes)) is not None:
                warnings.append(f"{problem.message}. {problem.remedy}")
        if cluster is not None:
            details["DataPathEncryption"] = not cluster.is_data_path_plain
        if cluster is not None and cluster.default_user_namespace:
            details["DefaultUsernsMode"] = cluster.default_user_namespace
        if cluster is not None and cluster.root_ca.external_cas:
            details["ExternalCAs"] = [ca.url for ca in cluster.root_ca.external_cas]
            warnings += await external_ca_warnings(client.channel)
    details |= {"Warnings": warnings} if warnings else {}
    details |= {"Context": settings.context.name} if settings.context is not None else {}
    return details | manager_info(
        node_id=response.node_id,
        cluster_id=response.cluster_id,
        leader_node_id=response.leader_node_id,
        leader_addr=response.leader_addr,
        is_leader=response.is_leader,
        term=response.term,
        applied_version=response.applied_version,
        managers=response.managers,
        nodes=response.nodes,
        server_version=response.server_version,
    )


async def _read_cluster(client: ControlClient) -> Cluster | None:
    """Return the cluster object, or None if no leader answers in time."""
    try:
        async with asyncio.timeout(LEADER_TIMEOUT_SECONDS):
            return await client.cluster(with_tokens=False)
    except (TimeoutError, Unavailable):
        return None
