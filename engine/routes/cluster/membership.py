"""`/swarm/init`, `join`, `leave` and `unlock`. pyswarmd runs them, and finishes even if the client disconnects."""

import asyncio
from typing import Any, Final

from pyswarm.engine.http.answers import Answer, empty, json_answer
from pyswarm.engine.http.failures import Refused
from pyswarm.engine.http.request import Request
from pyswarm.engine.http.router import Routes
from pyswarm.engine.node import Node
from pyswarm.engine.routes.cluster.places import own_address_towards, places_of
from pyswarm.engine.routes.cluster.recovery import force_new_cluster
from pyswarm.proto.addresses import machine_addresses, with_port
from pyswarm.proto.codec.docker.cluster.read_service import read_word
from pyswarm.proto.codec.docker.cluster.reading import Reading
from pyswarm.proto.codec.docker.cluster.swarm_json import read_cluster, subnet_size_of
from pyswarm.proto.data_path_options import data_path_address, network_settings
from pyswarm.proto.errors import InvalidArgument, Locked, Unavailable
from pyswarm.proto.model.states import Availability
from pyswarm.proto.unlock_key import parse_unlock_key

routes = Routes()

_SECONDS: Final = 120.0
"""How long pyswarmd may take. Its own deadlines are shorter."""

_REMOTES_MAX: Final = 16


@routes.on("POST", "/swarm/init", precondition=400)
async def init(request: Request) -> Answer:
    said, node = Reading((await request.json()).sent), request.node
    if said.flag("ForceNewCluster") and (record := node.record()) is not None:
        return json_answer(await force_new_cluster(node, record, said, timeout_seconds=_SECONDS))
    _must_be_alone(node)
    spec = read_cluster(said.inner("Spec"))
    pools = said.texts("DefaultAddrPool")
    answer = await node.ask_supervisor(
        "init",
        timeout_seconds=_SECONDS,
        autolock=spec.autolock or said.flag("AutoLockManagers"),
        heartbeat_seconds=spec.heartbeat_period_seconds,
        cert_expiry_seconds=spec.node_cert_expiry_seconds,
        task_history_limit=spec.task_history_retention_limit,
        labels=spec.labels,
        **network_settings(pools, mask_length=subnet_size_of(said), port=said.whole("DataPathPort")),
        **_of_the_node(said),
    )
    return json_answer(answer["node_id"])


@routes.on("POST", "/swarm/join", precondition=400)
async def join(request: Request) -> Answer:
    said = Reading((await request.json()).sent)
    _must_be_alone(request.node)
    remotes = [with_port(each) for each in said.texts("RemoteAddrs")[:_REMOTES_MAX]]
    if not remotes:
        raise InvalidArgument("at least 1 RemoteAddr is required to join", remedy="Name a manager.")
    for tried, remote in enumerate(remotes, start=1):
        options = _of_the_node(said, usual=await asyncio.to_thread(own_address_towards, remote))
        try:
            token = said.text("JoinToken").strip()
            await request.node.ask_supervisor("join", timeout_seconds=_SECONDS, token=token, remote=remote, **options)
            break
        except Unavailable:
            if tried == len(remotes):
                raise
    return empty(200)


@routes.on("POST", "/swarm/leave", precondition=503)
async def leave(request: Request) -> Answer:
    node, force = request.node, request.flag("force")
    # Do not parse the record: a forced leave is the way out when it is damaged.
    if not node.paths.node_file.exists():
        raise Refused(503, "This node is not part of a swarm")
    if not force and (record := node.record()) is not None and record.is_manager:
        raise Refused(
            503,
            "You are attempting to leave the swarm on a node that is participating as a manager.",
            remedy="Demote it first, or use `--force`: the others may lose their quorum, and with the last manager "
            "all state of the swarm is gone.",
        )
    await node.ask_supervisor("leave", timeout_seconds=_SECONDS, force=force)
    return empty(200)


@routes.on("POST", "/swarm/unlock")
async def unlock(request: Request) -> Answer:
    key = (await request.json()).text("UnlockKey").strip()
    request.node.must_be_manager()
    parse_unlock_key(key)
    try:
        await request.node.ask_supervisor("unlock", timeout_seconds=_SECONDS, key=key)
    except Locked as error:
        raise InvalidArgument("invalid key", remedy="`docker swarm unlock-key` on another manager shows it.") from error
    return empty(200)


def _must_be_alone(node: Node) -> None:
    if node.record() is not None:
        words = (
            'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
        )
        raise Refused(503, words)


def _of_the_node(said: Reading, usual: str = "") -> dict[str, Any]:
    addresses = machine_addresses()
    return {
        "availability": read_word(said, "Availability", Availability.ACTIVE).name.lower(),
        **places_of(said, addresses, usual),
        **data_path_address(said.text("DataPathAddr"), addresses),
    }
