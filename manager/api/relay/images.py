"""The leader's part of a relayed build or load: check it, choose its node, locate base images and store the results.

Every method runs as the stream's client. Nothing is stored until the node has a complete image, and the leader keeps no
state in between, so a build survives a change of leader.
"""

from collections.abc import Callable, Iterable
from typing import Final, Unpack

from pyswarm.common.dockerfile.flags import Platform, parse_platform
from pyswarm.common.specs.refusals import raise_refusals
from pyswarm.manager.api.access.images import is_foreign, owner_of, write_refusals
from pyswarm.manager.api.access.quotas import requires_user_namespace
from pyswarm.manager.api.access.relay import audit_action_of
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.api.audit.recorder import Recorder
from pyswarm.manager.api.caller import caller_rights
from pyswarm.manager.api.images import list_response
from pyswarm.manager.api.relay.build_nodes import choose_build_node
from pyswarm.manager.api.servicer import StoreAccess, StoreServicer
from pyswarm.manager.core.dispatcher.serving.hub import Dispatcher
from pyswarm.manager.core.dispatcher.serving.image_watch import ImageWatch
from pyswarm.manager.core.operations.cluster_images import BuildOrigin, current_image, images_named, name_of, push_image
from pyswarm.manager.core.operations.name_collisions import check_image_name
from pyswarm.manager.store.changes import Change, Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, NoLeader, PermissionDenied
from pyswarm.proto.model.objects import ClusterImage, Node
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import layers_pb2
from pyswarm.proto.v1 import relay_pb2 as pb

NAMES_MAX: Final = 100
INPUTS_DIGEST_LENGTH_MAX: Final = 100


class RelayedImages(StoreServicer):
    """`dispatcher` returns None unless this manager is the leader."""

    def __init__(
        self, *, recorder: Recorder, dispatcher: Callable[[], Dispatcher | None], **access: Unpack[StoreAccess]
    ) -> None:
        super().__init__(**access)
        self._recorder = recorder
        self._dispatcher = dispatcher

    def admit(self, request: pb.RelayRequest, builds: Iterable[pb.RelayedTask] = ()) -> tuple[Node, str]:
        """Return the node for a build or load, and the stack whose cache a build uses. Raises SwarmError."""
        snapshot, rights, build = self._store.view, caller_rights(), request.build
        names = _normalized(build.request.tags) if request.HasField("build") else []
        if len(build.inputs_digest) > INPUTS_DIGEST_LENGTH_MAX or not build.inputs_digest.isprintable():
            raise InvalidArgument(
                "the build's inputs digest is not valid",
                remedy=f"Use at most {INPUTS_DIGEST_LENGTH_MAX} printable characters.",
            )
        owners = {name: owner_of(rights, snapshot, name, build.stack) for name in names}
        try:
            _check_may_write(rights, snapshot, owners)
        except PermissionDenied as error:
            self._recorder.record_refusal(audit_action_of(request), ",".join(names), error)
            raise
        for name, owner in owners.items():
            check_image_name(snapshot, name, owner)
        stack = next(iter(owners.values()), "")
        if requires_user_namespace(snapshot, owners.values()):
            build.request.user_namespace = True
        node = choose_build_node(
            snapshot,
            stack=stack,
            architecture=parse_platform(build.request.platform, Platform("")).architecture,
            memory_bytes=build.request.limits.memory_bytes,
            not_serving=self._image_watch().not_serving,
            full_node_id=build.full_node_id,
            builds=[(other.node_id, other.stack) for other in builds],
            needs_user_namespace=bool(build.request.user_namespace),
        )
        return node, stack

    async def locate(self, request: pb.LocateImageRequest) -> layers_pb2.AssignedImage:
        """Return how a node can fetch a base image from other nodes; empty if it is not a cluster image."""
        image_watch, rights = self._image_watch(), caller_rights()
        snapshot, reference = await self._read(), request.reference
        is_pinned = "@" in reference
        image = next(iter(images_named(snapshot, reference)), None) if is_pinned else current_image(snapshot, reference)
        if is_foreign(rights, snapshot, reference) or (image is not None and not rights.can_read_image(image)):
            error = PermissionDenied(
                f"image {reference} was not found in your stacks",
                remedy="Use an image of your own stacks, one that an admin has stored in the cluster, or a registry's.",
            )
            self._recorder.record_refusal("image.read", reference, error)
            raise error
        return layers_pb2.AssignedImage() if image is None else image_watch.assignment_of(image, request.node_id)

    async def store(self, request: pb.StoreImagesRequest) -> layers_pb2.ListClusterImagesResponse:
        """Point names at images that a node has, in one write. The `Writer` checks the caller's rights."""
        image_watch, rights = self._image_watch(), caller_rights()
        _normalized(image.name for image in request.images)
        offers = {name_of(image.name): image.offer for image in request.images}
        built_on = request.node_id if request.is_build else ""

        def push_all(snapshot: Snapshot) -> Plan:
            changes: list[Change] = []
            for name, offer in offers.items():
                origin = BuildOrigin(owner_of(rights, snapshot, name, request.stack), request.inputs_digest, built_on)
                changes += push_image(
                    snapshot,
                    name,
                    offer.digest,
                    size_bytes=offer.size_bytes,
                    node_id=request.node_id,
                    now=self._clock.now(),
                    serving=image_watch.serving,
                    architecture=offer.architecture,
                    origin=origin,
                ).changes
            return Plan(tuple(changes), why=f"{', '.join(offers)} was stored in the cluster")

        _, plan = await self._writer.update(push_all)
        written = (change.object for change in plan.changes if isinstance(change, Create | Update))
        current = (image for image in written if isinstance(image, ClusterImage) and not image.former_since)
        return list_response(self._store.view, current)

    def _image_watch(self) -> ImageWatch:
        if (dispatcher := self._dispatcher()) is None:
            raise NoLeader("this manager is not the leader right now")
        return dispatcher.images


def _normalized(names: Iterable[str]) -> list[str]:
    normalized = list(dict.fromkeys(map(name_of, names)))
    if not 0 < len(normalized) <= NAMES_MAX:
        raise InvalidArgument(
            f"the cluster stores images by name, and this request has {len(normalized)} names",
            remedy=f"Give 1 to {NAMES_MAX} names: build with --tag NAME, or save the archive's images by name.",
        )
    return normalized


def _check_may_write(rights: Rights, snapshot: Snapshot, owners: dict[str, str]) -> None:
    """Refuse a build before it starts. The same rules apply again when its result is stored."""
    if rights.role < UserRole.OPERATOR:
        raise PermissionDenied(
            "building or loading an image needs the role operator", remedy="Ask an operator or an admin to do it."
        )
    if not rights.is_admin:
        services = ServiceRules(rights, snapshot)
        raise_refusals(
            refusal
            for name, stack in owners.items()
            for refusal in write_refusals(rights, snapshot, services, name=name, stack=stack)
        )
