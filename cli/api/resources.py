"""The client's methods for networks, volumes, secrets, configs and nodes."""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from pyswarm.cli import notices
from pyswarm.cli.api.arguments import naming_arguments, require_booleans, require_strings, string_mapping
from pyswarm.cli.client.control import ControlClient, require_name
from pyswarm.cli.client.networking.networks import NetworksClient
from pyswarm.cli.client.storage import stack_volumes
from pyswarm.cli.client.storage.stack_volumes import StackVolume
from pyswarm.cli.client.storage.volume_lookup import no_such_cluster_volume
from pyswarm.cli.client.storage.volumes import VolumesClient
from pyswarm.cli.flags.networks import parse_subnets
from pyswarm.cli.library.nodes.changes import NodeChange, change_node, plan_availability, remove_node, wait_for_role
from pyswarm.cli.library.progress import NO_PROGRESS
from pyswarm.cli.library.services.rotation import rotate_payload, wait_for_rotation
from pyswarm.cli.library.waits.tasks import wait_until_drained
from pyswarm.common.validation.secrets_configs import validate_payload
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.networks import OVERLAY, NetworkSpec
from pyswarm.proto.model.objects import Config, Network, Secret
from pyswarm.proto.model.spec import ConfigSpec, NodeSpec, SecretSpec
from pyswarm.proto.model.states import Availability, Role
from pyswarm.proto.model.volumes import ManagedVolume
from pyswarm.proto.v1.control_pb2 import RotatePayloadResponse

_NODE_LABELS_EXAMPLE: Final = 'label_node("w1", {"gpu": "true"})'


class ResourceClient(ControlClient):
    """A part of `Client`. Objects are given by name or id."""

    # -- networks

    async def networks(self) -> list[Network]:
        """Return the cluster's networks, without the built-in ones and those of single nodes."""
        return list((await NetworksClient.beside(self).networks()).networks)

    async def create_network(
        self,
        name: str,
        *,
        subnet: str = "",
        attachable: bool = False,
        internal: bool = False,
        options: Mapping[str, str] | None = None,
        labels: Mapping[str, str] | None = None,
    ) -> Network:
        """Create an overlay network. `options` are those of `pyswarm network create --opt`."""
        spec = NetworkSpec(
            name=name,
            driver=OVERLAY,
            subnets=parse_subnets([subnet] if subnet else [], ranges=(), gateways=(), auxiliary={}),
            attachable=attachable,
            internal=internal,
            options=string_mapping(options, 'options={"encrypted": "true"}'),
            labels=_labels(labels),
        )
        network, warnings = await NetworksClient.beside(self).create(spec)
        notices.warn_each(warnings)
        return network

    async def remove_network(self, name: str) -> None:
        await NetworksClient.beside(self).remove(name)

    # -- volumes

    async def volumes(self) -> list[ManagedVolume]:
        """Return the cluster volumes. `stack_volumes` lists those that are local to a node."""
        return [info.volume for report in await VolumesClient(self).reports() if (info := report.cluster_info)]

    async def create_volume(
        self, name: str, *, options: Mapping[str, str] | None = None, labels: Mapping[str, str] | None = None
    ) -> ManagedVolume:
        """Create a cluster volume. `options` are those of `pyswarm volume create --opt`."""
        options = string_mapping(options, 'options={"limit-bytes": "50G"}')
        return await VolumesClient(self).cluster.create(name, options=options, labels=_labels(labels))

    async def remove_volume(self, name: str) -> None:
        """Delete a cluster volume with its data and snapshots. Its backups stay."""
        if not await VolumesClient(self).cluster.remove(name):
            raise no_such_cluster_volume(name)

    async def stack_volumes(self, stack: str) -> list[StackVolume]:
        """Return the local volumes of a stack, also of a removed one, each with its node."""
        require_name(stack, "stack")
        return await stack_volumes.list_stack_volumes(self, stack)

    async def remove_stack_volumes(self, stack: str) -> list[StackVolume]:
        """Delete the local volumes that a removed stack has created, with their data, and return them."""
        volumes = await self.stack_volumes(stack)
        if await self.services(stack=stack, one_offs=True):
            raise FailedPrecondition(f"stack {stack} still has services", remedy="Call remove_stack first.")

        removals = await stack_volumes.remove_stack_volumes(self, stack, volumes)
        notices.warn_each(removal.note for removal in removals if removal.note)
        problems = [f"failed to delete volume {each.volume.name}: {each.error}" for each in removals if each.error]
        if problems:
            raise FailedPrecondition("\n".join(problems), remedy="Call this method again when the cause is fixed.")
        return [removal.volume for removal in removals if not removal.is_spared]

    # -- secrets and configs

    async def create_secret(
        self, spec: str | SecretSpec, data: bytes | str = b"", *, labels: Mapping[str, str] | None = None
    ) -> Secret:
        """Create a secret from its name and data, or from a whole spec."""
        if isinstance(spec, str):
            spec = SecretSpec(spec, _labels(labels), _as_bytes(data))
        elif data or labels:
            raise TypeError("data and labels go with a name: a SecretSpec has its own")
        validate_payload(spec)
        return await super().create_secret(spec)

    async def create_config(
        self, spec: str | ConfigSpec, data: bytes | str = b"", *, labels: Mapping[str, str] | None = None
    ) -> Config:
        """Create a config from its name and data, or from a whole spec."""
        if isinstance(spec, str):
            spec = ConfigSpec(spec, _labels(labels), _as_bytes(data))
        elif data or labels:
            raise TypeError("data and labels go with a name: a ConfigSpec has its own")
        validate_payload(spec)
        return await super().create_config(spec)

    async def rotate_payload(
        self, kind: str, name: str, data: bytes | str, *, wait: bool = False
    ) -> RotatePayloadResponse:
        """Create a new version of a "secret" or a "config", and switch its services to it."""
        require_booleans(wait=wait)
        rotation = await rotate_payload(self, kind, name, _as_bytes(data), will_wait=wait)
        await wait_for_rotation(self, rotation, NO_PROGRESS)
        return rotation.response

    # -- nodes

    async def label_node(self, name: str, labels: Mapping[str, str | None]) -> None:
        """Set these labels of a node, and remove those whose value is None."""
        if not isinstance(labels, Mapping):
            raise TypeError(f"expected a dict, not {type(labels).__name__}: write {_NODE_LABELS_EXAMPLE}")
        require_strings([value for value in labels.values() if value is not None], _NODE_LABELS_EXAMPLE)

        def with_labels(spec: NodeSpec) -> NodeSpec:
            merged = {**spec.labels, **labels}
            return replace(spec, labels={key: value for key, value in merged.items() if value is not None})

        await change_node(self, name, with_labels)

    async def drain_node(self, name: str, *, wait: bool = True) -> None:
        """Move a node's tasks to other nodes, and give it no new ones until `activate_node`."""
        node = await change_node(self, name, lambda spec: replace(spec, availability=Availability.DRAIN))
        if wait:
            await wait_until_drained(self, node.id, notify=notices.note)

    async def plan_drain(self, name: str) -> NodeChange:
        """Return what `drain_node` would cost, and change nothing. It `is_risky` if a service would stay down."""
        return await plan_availability(self, name, Availability.DRAIN)

    async def activate_node(self, name: str) -> None:
        await change_node(self, name, lambda spec: replace(spec, availability=Availability.ACTIVE))

    async def promote_node(self, name: str) -> None:
        """Make a worker a manager, and wait as `pyswarm node promote` does."""
        await self._set_role(name, Role.MANAGER)

    async def demote_node(self, name: str) -> None:
        """Make a manager a worker, and wait as `pyswarm node demote` does."""
        await self._set_role(name, Role.WORKER)

    async def remove_node(self, node_id: str, *, force: bool = False) -> None:
        """Remove the node with this name or id. Without `force`, it must have left or be down."""
        require_booleans(force=force)
        with naming_arguments():
            await remove_node(self, node_id, force=force)

    async def _set_role(self, name: str, role: Role) -> None:
        connected_id = (await self.info()).node_id
        node = await change_node(self, name, lambda spec: replace(spec, role=role))

        errors = await wait_for_role(self, [node], role, connected_id=connected_id)
        if node.id in errors:
            raise errors[node.id]


def _labels(labels: Mapping[str, str] | None) -> dict[str, str]:
    return string_mapping(labels, 'labels={"tier": "1"}')


def _as_bytes(data: bytes | str) -> bytes:
    if not isinstance(data, bytes | str):
        raise TypeError(f"expected bytes or str, not {type(data).__name__}: to store a file, pass its content")
    return data.encode() if isinstance(data, str) else data
