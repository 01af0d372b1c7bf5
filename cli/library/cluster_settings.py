"""Change the cluster's settings."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.client.control import connect
from pyswarm.cli.settings import Settings
from pyswarm.cli.view.cluster.nodes import plain_label
from pyswarm.common.rules.node_names import node_name
from pyswarm.proto.model.notifications import CLUSTER_NAME_LABEL
from pyswarm.proto.model.objects import Node
from pyswarm.proto.model.resources import WINDOWS
from pyswarm.proto.model.spec import spec_fields


async def update_settings(
    settings: Settings, changes: Mapping[str, object], external_ca: Sequence[str], name: str | None
) -> str | None:
    """Write the changes. Return the unlock key if they enabled autolock."""
    async with connect(settings) as client:
        cluster = await client.cluster(with_tokens=False)
        spec = replace(cluster.spec, **changes)
        if name is not None:
            labels = {key: value for key, value in spec.labels.items() if key != CLUSTER_NAME_LABEL}
            spec = replace(spec, labels=labels | ({CLUSTER_NAME_LABEL: name} if name else {}))
        if external_ca:
            # Imported late: reading certificates needs cryptography.
            from pyswarm.cli.client.security.external_ca import update_external_cas

            await update_external_cas(client, cluster, spec, external_ca)
        else:
            await client.update_cluster(cluster, spec)
        return await client.unlock_key() if spec.autolock and not cluster.spec.autolock else None


async def update_encryption(settings: Settings, *, is_on: bool | None, rotates_keys: bool) -> list[str]:
    """Return warnings about the nodes whose traffic stays unencrypted."""
    async with connect(settings) as client:
        cluster = await client.cluster(with_tokens=False)
        await client.update_cluster(cluster, cluster.spec, encrypts_data_path=is_on, rotate_data_path_keys=rotates_keys)
        nodes = await client.nodes() if is_on is not False else ()
    return _plain_node_warnings(nodes)


def _plain_node_warnings(nodes: Sequence[Node]) -> list[str]:
    if plain := [f"{node_name(node)} ({label})" for node in nodes if (label := plain_label(node))]:
        return [
            f"traffic to and from these nodes stays unencrypted: {_first_names(plain)}. Run `pyswarm doctor` there."
        ]
    return []


async def update_default_userns(settings: Settings, value: str) -> None:
    async with connect(settings) as client:
        cluster, nodes = await client.cluster(with_tokens=False), await client.nodes() if value else ()
        await client.update_cluster(cluster, cluster.spec, default_user_namespace=value)
    feature = spec_fields()["ContainerSpec.user_namespace"].agent
    linux_nodes = (node for node in nodes if node.description.platform.os != WINDOWS)
    if names := [node_name(node) for node in linux_nodes if feature not in node.description.features]:
        notices.warn(
            f"services with a user namespace stay off the nodes that cannot provide one: {_first_names(names)}"
        )


def _first_names(names: Sequence[str]) -> str:
    return ", ".join(names[:10]) + ", …" * (len(names) > 10)
