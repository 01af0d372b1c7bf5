"""The store's schema: one descriptor for each kind of object (pure).

To add a kind, add its record to proto/model/object_union.py, its name to `Kind` and its descriptor to `KINDS`.
All kind-independent code follows from that: tables and indexes, changes and their checks, watches, fingerprints,
snapshots on disk, and format compatibility.
"""

from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any, Final, Literal, NamedTuple

from pyswarm.common.rules.storage.host_folders import folder_stack, project_stack, protected_folders
from pyswarm.common.rules.storage.mount_claims import claims_of, slot_values
from pyswarm.common.rules.tasks.member_groups import member_key
from pyswarm.common.specs.storage.volume_options import VOLUMES_OF_LABEL, is_named_volume
from pyswarm.common.template.placeholders import expand_placeholders
from pyswarm.manager.store.interning import intern_spec, intern_template
from pyswarm.proto.model.copies import StackCopy
from pyswarm.proto.model.data_locations import DataLocation, StorageKind
from pyswarm.proto.model.notifications import Destination, Incident, Silence
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    VERSION_OF_LABEL,
    Attachment,
    Cluster,
    ClusterImage,
    Config,
    FolderHome,
    Network,
    Node,
    Revision,
    Scale,
    Secret,
    Service,
    Task,
    VolumeHome,
)
from pyswarm.proto.model.reboots import Reboots
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.routes import HostCertificate, Proxy
from pyswarm.proto.model.spec import PortConfig, mounts_of, payload_ids_of
from pyswarm.proto.model.states import PublishMode, TaskState
from pyswarm.proto.model.users import RemovedUser, User
from pyswarm.proto.model.volumes import BackupTarget, ManagedVolume, VolumeOperation, VolumeOwner

Kind = Literal[
    "cluster",
    "node",
    "network",
    "service",
    "revision",
    "task",
    "secret",
    "config",
    "stack",
    "release",
    "home",
    "attachment",
    "image",
    "user",
    "copy",
    "scale",
    "target",
    "volume",
    "operation",
    "proxy",
    "certificate",
    "owner",
    "removed_user",
    "destination",
    "reboots",
    "incident",
    "silence",
    "folders",
    "location",
]

By = Literal[
    "",
    "id",
    "node",
    "service",
    "prefetch",
    "drained",
    "running",
    "base",
    "consensus",
    "inventory",
    "port",
    "payload",
    "network",
    "going",
    "encrypted",
    "digest",
    "volume",
    "routed",
    "fallback",
    "challenge",
    "project",
    "folders",
    "members",
    "locked",
    "maintenance",
    "stack",
    "address",
]
"""Lookup keys: "" selects all objects of a kind, "id" selects one, and the others name indexes."""

Find = Callable[[Kind, str], Any]
"""Returns the currently stored object with a kind and id, or None."""


class Index(NamedTuple):
    """An index of object ids by the string that `key` returns. An object whose key is "" is left out.

    With `is_count`, only the number of objects per key is stored.
    """

    by: By
    key: Callable[[Any], str]
    is_count: bool = False


class MultiIndex(NamedTuple):
    """A multi-valued index of object ids by each string that `keys` returns. Watch selectors cannot use it."""

    by: By
    keys: Callable[[Any], frozenset[str]]


class Claims(NamedTuple):
    """A uniqueness constraint on addresses and subnets, across objects of all kinds.

    `of` returns the addresses or subnets that an object holds, and `member` returns the field that they come from.
    `member` is a fast `attrgetter` and is checked first, because most writes are task updates, which may have none.
    """

    member: Callable[[Any], object]
    of: Callable[[Any], tuple[str, ...]]


class StoredKind(NamedTuple):
    """Everything that the store needs to know about one kind of object."""

    name: Kind
    record: type[Object]
    """Its tag is the kind's name."""
    name_of: Callable[[Any], str] | None = None
    """Returns an object's name, for kinds with case-insensitively unique names; "" means no name."""
    indexes: tuple[Index, ...] = ()
    multi_indexes: tuple[MultiIndex, ...] = ()
    ordered_by: Callable[[Any], object] | None = None
    """Returns the part of the sort key that can change while the object stays in its group."""
    intern_parts: Callable[[Any, Find], Any] | None = None
    """Returns the object with its common parts deduplicated (interning.py)."""
    claims: Claims | None = None
    is_single: bool = False
    """Whether at most one object of this kind exists."""
    since: int = 1
    """The format version that introduced this kind (formats.py)."""


INGRESS: Final = "ingress"

YES: Final = "yes"
"""The key in a boolean index."""

_NO_KEYS: Final[frozenset[str]] = frozenset()


def name_key(name: str) -> str:
    """Return the key by which names are compared: `Web` and `web` are equal."""
    return name.casefold()


def _spec_name(object: Any) -> str:
    name: str = object.spec.name
    return name


def _base_name_key(object: Secret | Config) -> str:
    """Return the name key of a versioned secret's or config's base name; "" if it is not a version."""
    base = object.spec.labels.get(VERSION_OF_LABEL)
    return name_key(base) if base else ""


def port_keys(port: PortConfig) -> tuple[str, ...]:
    """Return the index keys of a published port: its number, plus an ingress key if it is published cluster-wide."""
    if not port.published_port:
        return ()
    number = f"{port.published_port}/{port.protocol}"
    return (number, f"{INGRESS} {number}") if port.publish_mode is PublishMode.INGRESS else (number,)


def _published_port_keys(service: Service) -> frozenset[str]:
    return frozenset([key for port in service.ports for key in port_keys(port)]) if service.ports else _NO_KEYS


def _payload_ids(service: Service) -> frozenset[str]:
    ids = payload_ids_of(service.spec.task_template)
    return frozenset(ids) if ids else _NO_KEYS


def _network_ids(holder: Service | Revision) -> frozenset[str]:
    networks = (holder.spec.task_template if isinstance(holder, Service) else holder.task_template).networks
    return frozenset([reference.network_id for reference in networks]) if networks else _NO_KEYS


def _volumes_mounted(revision: Revision) -> frozenset[str]:
    mounts = mounts_of(revision.task_template)
    if not mounts:
        return _NO_KEYS
    values = slot_values(revision.service_name)
    return frozenset([expand_placeholders(mount.source, values) for mount in mounts if is_named_volume(mount)])


def _storage_written(service: Service) -> frozenset[str]:
    mounts = mounts_of(service.spec.task_template)
    return frozenset([claim.key for claim in claims_of(mounts, slot_values(service.spec.name))]) if mounts else _NO_KEYS


def _volume_names(location: DataLocation) -> frozenset[str]:
    is_volume = location.storage.kind in (StorageKind.VOLUME, StorageKind.SHARED_VOLUME)
    return frozenset([location.storage.name, location.name_on_node]) if is_volume else _NO_KEYS


def _service_names(location: DataLocation) -> frozenset[str]:
    return frozenset([use.service_name for use in location.uses if use.service_name])


def _text_before_placeholder(owner: VolumeOwner) -> str:
    prefix, braces, _ = owner.id.partition("{{")
    return prefix if braces else ""


def _volumes_taken_over(node: Node) -> frozenset[str]:
    """Return the ids of the removed nodes whose volumes this node is labelled as having."""
    labels = node.spec.labels
    if not labels:
        return _NO_KEYS
    return frozenset([label.removeprefix(VOLUMES_OF_LABEL) for label in labels if label.startswith(VOLUMES_OF_LABEL)])


def _credential_digests(user: User) -> frozenset[str]:
    """Return the ids of a user's keys and the digest of the invitation's secret. Their lengths differ."""
    invited = [user.invitation.secret_digest] if user.invitation is not None else []
    return frozenset([key.id for key in user.keys] + invited)


def _restricted_stacks(user: User) -> frozenset[str]:
    return frozenset(user.spec.stacks) if user.spec.restricts_stacks else _NO_KEYS


def _stack_label(object: Any) -> str:
    stack: str = object.spec.labels.get(STACK_LABEL, "")
    return stack


def stacks_of(object: Object) -> frozenset[str]:
    """Return the keys in the index "stack". A cluster volume `a_b_data` is listed under `a` and `a_b`."""
    if isinstance(object, ManagedVolume):
        name = object.name if object.cluster is not None else ""
        return frozenset([name[:at] for at, character in enumerate(name) if at and character == "_"])
    return frozenset([object.id if isinstance(object, Stack) else _stack_label(object)])


def nodes_with_data(volume: ManagedVolume) -> frozenset[str]:
    node_ids = [volume.node_id, *[copy.node_id for copy in volume.copies]]
    if (cluster := volume.cluster) is not None:
        node_ids += [cluster.standby_node_id, *cluster.replica_node_ids, *[job.node_id for job in cluster.pending_jobs]]
    return frozenset(filter(None, node_ids))


def _active_node_ids(operation: VolumeOperation) -> frozenset[str]:
    if operation.is_finished:
        return _NO_KEYS
    return operation.node_ids


def _volumes_in_progress(operation: VolumeOperation) -> frozenset[str]:
    return _NO_KEYS if operation.is_finished else frozenset([volume.name for volume in operation.volumes])


def _source_volume_id(operation: VolumeOperation) -> str:
    return "" if operation.is_finished or not operation.volumes else operation.volumes[0].source_volume_id


def addresses_held(task: Task) -> tuple[str, ...]:
    """Return a task's addresses until it has ended. A task on a down node may still be running, and come back."""
    return task.addresses if task.status.state <= TaskState.RUNNING else ()


def _task_claims(task: Task) -> tuple[str, ...]:
    """The addresses of its slot's identity are its service's claims."""
    if task.identity is None:
        return addresses_held(task)
    return tuple([address for address in addresses_held(task) if address not in task.identity.addresses.values()])


def _service_claims(service: Service) -> tuple[str, ...]:
    of_slots = [address for identity in service.identities for address in identity.addresses.values()]
    return (*[vip.address for vip in service.virtual_addresses], *of_slots)


def _slot_addresses_used(task: Task) -> frozenset[str]:
    if task.identity is None:
        return _NO_KEYS
    return frozenset(addresses_held(task)).intersection(task.identity.addresses.values())


_RUNNING: Final = TaskState.RUNNING
"""Python 3.11 takes 50 ns to look up an enum member, and this one is used twice in each task write."""


def _running_service_id(task: Task) -> str:
    """Return the task's service id if it is running and is meant to be; otherwise ""."""
    if task.status.state is _RUNNING and _RUNNING <= task.desired_state <= TaskState.COMPLETE:
        return task.service_id
    return ""


def _drained_node_id(task: Task) -> str:
    return task.earlier.drained_node_id if task.earlier is not None and task.is_wanted else ""


def prefetch_node_id(task: Task) -> str:
    """Return the node that pulls or keeps the images of a pending task; otherwise ""."""
    if task.prefetch is None or task.state is not TaskState.PENDING or not task.is_wanted:
        return ""
    return task.prefetch.node_id


_BY_STACK: Final = Index("stack", _stack_label)

KINDS: Final[tuple[StoredKind, ...]] = (
    StoredKind("cluster", Cluster, is_single=True),
    StoredKind(
        "node",
        Node,
        indexes=(
            # Raft members are few, however many nodes there are.
            Index("consensus", lambda node: "member" if node.manager_status is not None else ""),
            Index("inventory", lambda node: node.inventory.name if node.inventory.is_awaited else ""),
        ),
        multi_indexes=(MultiIndex("volume", _volumes_taken_over),),
    ),
    StoredKind(
        "network",
        Network,
        # A network that is being removed has released its name.
        name_of=lambda network: "" if network.is_going else network.spec.name,
        indexes=(
            Index("going", lambda network: YES if network.is_going else ""),
            Index("encrypted", lambda network: YES if network.spec.is_encrypted else ""),
            Index("base", lambda network: name_key(network.spec.config_from)),
            _BY_STACK,
        ),
        claims=Claims(attrgetter("subnets"), lambda network: tuple([pool.subnet for pool in network.subnets])),
    ),
    StoredKind(
        "service",
        Service,
        name_of=_spec_name,
        indexes=(
            Index("fallback", lambda service: YES if service.fallback_version else ""),
            Index("routed", lambda service: YES if service.spec.endpoint_spec.routes else ""),
            Index("project", lambda service: project_stack(service.spec)),
            Index("folders", lambda service: folder_stack(service.spec) if protected_folders(service.spec) else ""),
            Index("members", lambda service: member_key(service.spec)),
            _BY_STACK,
        ),
        multi_indexes=(
            MultiIndex("port", _published_port_keys),
            MultiIndex("payload", _payload_ids),
            MultiIndex("network", _network_ids),
            MultiIndex("volume", _storage_written),
        ),
        intern_parts=lambda service, _: intern_spec(service),
        claims=Claims(lambda service: service.virtual_addresses or service.identities, _service_claims),
    ),
    StoredKind(
        "revision",
        Revision,
        indexes=(Index("service", attrgetter("service_id")),),
        multi_indexes=(MultiIndex("network", _network_ids), MultiIndex("volume", _volumes_mounted)),
        intern_parts=lambda revision, find: intern_template(revision, find("service", revision.service_id)),
    ),
    StoredKind(
        "task",
        Task,
        indexes=(
            Index("service", attrgetter("service_id")),
            Index("node", attrgetter("node_id")),
            Index("running", _running_service_id, is_count=True),
            Index("prefetch", prefetch_node_id),
            Index("drained", _drained_node_id),
        ),
        multi_indexes=(MultiIndex("address", _slot_addresses_used),),
        ordered_by=attrgetter("slot", "created_at"),
        claims=Claims(attrgetter("addresses"), _task_claims),
    ),
    StoredKind("secret", Secret, name_of=_spec_name, indexes=(Index("base", _base_name_key), _BY_STACK)),
    StoredKind("config", Config, name_of=_spec_name, indexes=(Index("base", _base_name_key), _BY_STACK)),
    StoredKind(
        "stack",
        Stack,
        indexes=(
            Index("stack", attrgetter("id")),
            Index("running", lambda stack: YES if stack.is_releasing else ""),
            Index("locked", lambda stack: YES if stack.lock else ""),
            Index("maintenance", lambda stack: YES if stack.maintenance else ""),
        ),
    ),
    StoredKind("release", Release, indexes=(Index("stack", attrgetter("stack")),), since=8),
    StoredKind("home", VolumeHome),
    StoredKind(
        "attachment",
        Attachment,
        indexes=(Index("node", attrgetter("node_id")), Index("network", attrgetter("network_id"))),
        claims=Claims(attrgetter("address"), lambda attachment: (attachment.address,)),
    ),
    StoredKind(
        "image",
        ClusterImage,
        indexes=(Index("base", attrgetter("name")), Index("digest", attrgetter("digest"))),
        multi_indexes=(MultiIndex("node", lambda image: frozenset(image.keepers)),),
    ),
    StoredKind(
        "user",
        User,
        name_of=_spec_name,
        multi_indexes=(MultiIndex("digest", _credential_digests), MultiIndex("stack", _restricted_stacks)),
    ),
    StoredKind("copy", StackCopy, since=8),
    StoredKind("scale", Scale),
    StoredKind("target", BackupTarget),
    StoredKind(
        "volume",
        ManagedVolume,
        indexes=(Index("volume", attrgetter("name")),),
        multi_indexes=(MultiIndex("node", nodes_with_data), MultiIndex("stack", stacks_of)),
    ),
    StoredKind(
        "operation",
        VolumeOperation,
        indexes=(
            Index("running", lambda operation: "" if operation.is_finished else YES),
            Index("base", _source_volume_id),
        ),
        multi_indexes=(MultiIndex("node", _active_node_ids), MultiIndex("volume", _volumes_in_progress)),
    ),
    StoredKind("proxy", Proxy, is_single=True),
    StoredKind(
        "certificate",
        HostCertificate,
        indexes=(Index("challenge", lambda certificate: YES if certificate.challenge_records else ""),),
    ),
    StoredKind("owner", VolumeOwner, indexes=(Index("base", _text_before_placeholder),)),
    StoredKind(
        "removed_user",
        RemovedUser,
        multi_indexes=(MultiIndex("digest", lambda user: frozenset(user.key_ids)),),
    ),
    StoredKind("destination", Destination),
    StoredKind("reboots", Reboots, is_single=True),
    StoredKind("incident", Incident),
    StoredKind("silence", Silence),
    StoredKind("folders", FolderHome),
    StoredKind(
        "location",
        DataLocation,
        indexes=(
            Index("base", attrgetter("storage.key")),
            Index("node", attrgetter("node_id")),
            Index("project", attrgetter("storage.stack")),
            Index("inventory", lambda location: location.presence.name if location.presence else ""),
        ),
        multi_indexes=(MultiIndex("volume", _volume_names), MultiIndex("service", _service_names)),
    ),
)
"""In serialization order: an object comes after those that it refers to."""

KINDS_BY_NAME: Final[Mapping[str, StoredKind]] = {kind.name: kind for kind in KINDS}
KIND_OF: Final[Mapping[type, StoredKind]] = {kind.record: kind for kind in KINDS}
