"""The key that unlocks the managers of an autolocked cluster."""

from pyswarm.cli.client.control import connect
from pyswarm.cli.settings import Settings
from pyswarm.proto.errors import FailedPrecondition


async def read_unlock_key(settings: Settings, *, rotate: bool) -> str:
    async with connect(settings) as client:
        if rotate:
            cluster = await client.cluster(with_tokens=False)
            await client.update_cluster(cluster, cluster.spec, rotate_unlock_key=True)
        key = await client.unlock_key()
    if key is None:
        raise FailedPrecondition(
            "no unlock key is set: the cluster is not autolocked", remedy="Turn it on with `pyswarm update --autolock`."
        )
    return key
