"""manager/core/ownership knows every reference that a stored object can have to a secret, config, volume or network.

A new text field of a stored type must be listed below. If it names such an object, add it to REFERENCES, and read it in
manager/core/ownership/references.py.
"""

from collections.abc import Iterator
from typing import Any, get_args, get_origin

import pytest
from msgspec import NODEFAULT, Struct

from pyswarm.manager.core.ownership.dependents import Dependents
from pyswarm.manager.core.ownership.references import Need
from pyswarm.manager.core.ownership.volume_names import VolumeUse
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.fields import plain_fields
from pyswarm.proto.model.networks import NetworkSpec
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Config, Network, Revision, Secret, Task
from pyswarm.proto.model.releases import Release, Stack
from pyswarm.proto.model.routes import CERTIFICATE_LABEL
from pyswarm.proto.model.spec import ConfigSpec, Mount, SecretSpec
from pyswarm.proto.model.states import MountType

REFERENCES = {
    "Attachment.network_id": "network",
    "BackupTarget.credentials_secret": "secret",
    "ChallengeRecord.secret": "secret",
    "ConfigReference.config_id": "config",
    "ConfigReference.config_name": "config",
    "Deployment.replaced_payloads": "secret",
    "HostCertificate.secret_id": "secret",
    "Mount.source": "volume",
    "NetworkReference.network_id": "network",
    "NetworkReference.network_name": "network",
    "NetworkSpec.config_from": "network",
    "NetworkSpec.name": "network",
    "OperationVolume.name": "volume",
    "ProxySpec.dns_secret": "secret",
    "ReleaseStatus.replaced_payloads": "secret",
    "Route.certificate": "secret",
    "RouteOptions.basic_auth": "secret",
    "SecretReference.secret_id": "secret",
    "SecretReference.secret_name": "secret",
    "Stack.replaced_payloads": "secret",
}

WITHOUT_NEED = {
    "what a copy was made from, and its volumes, which have owners of their own": "StackCopy.volumes",
    "records about a volume, which volume_owners.py reads": """
        DataLocation.name_on_node ManagedVolume.name Storage.name VolumeHome.volumes VolumeHome.written_volumes""",
    "they repeat another reference of the same object": """
        Identity.addresses OperationVolume.volume_id ReplicaVolume.source Rollout.undone_payloads
        VirtualAddress.network_id""",
    "a restore point, which ends with its volume, and a volume that is on record from the start of its copy": """
        PointVolume.name OperationVolume.new_name""",
    "`restore --as` reads only the original's backups": "OperationVolume.source_volume_id",
    "a release's own networks and volumes, which its specs name too": """
        Baseline.created_networks ReleaseOptions.seeded_volumes ReleaseOptions.stale_volumes Rollout.first_merges
        Rollout.networks Rollout.removed_networks""",
    "a permission, which may name what does not exist": "UserSpec.networks",
}

OTHER_TEXT = """
AcmeOrder: directory url key_pem dns_value
Allowance: devices capabilities namespaces
Attachment: node_id container_id name address aliases
Backup: target operation_id
BackupPolicy: target schedule keep
BackupStatus: error
BackupTarget: url key
ChallengeRecord: name zone value provider removal_error failed_secret_id
Cluster: blacklist floating_address default_user_namespace lost_logs
ClusterImage: name digest keepers holders architecture stack inputs_digest built_on
ClusterSpec: default_address_pools mesh_nodes labels without_effect
ClusterVolume: options labels copy_id standby_node_id conflict pool_error standby_group replica_node_ids alerts
ClusterVolume: awaited_node_id set_id snapshot_error conversion_error
Companion: name
ConfigSpec: name labels template_driver
Confinement: device_rules pid_namespace ipc_namespace uts_namespace cgroup_namespace seccomp apparmor masked_paths
Confinement: read_only_paths
ContainerSpec: image command args env dir user hostname labels stop_signal capability_add capability_drop pre_stop
ContainerSpec: dns_servers dns_search dns_options extra_hosts sysctls groups domainname isolation credential_spec
ContainerSpec: user_namespace
ContainerStatus: container_id
CronSchedule: expression time_zone
CronStatus: message
DataLocation: node_id node_name disk_id
DataPath: address routed public_key lacks local_address rotated_key next_key
DataUse: service_name service_id task_id
DataWork: step operation_ids stopped
Dependency: service
Destination: url minimum_severity error remedy
Device: source target permissions
DeviceLimits: path
DeviceRequest: driver ids capabilities options
EndpointSpec: mode
ExternalCA: protocol url ca_certificate_pem certificate_pem key_pem
FileTarget: name uid gid signal
FloatingStatus: address lan_address problem remedy interfaces
FolderHome: stack
GenericResource: kind name
HealthConfig: test headers
Hold: why remedy
Hook: command dir env user
HostFolder: path node_id node_name disk_id
HostCertificate: issuer error remedy settings_digest order_error
Incident: rule subject_kind subject_id subject_name stack summary command effect_rules notified_at resolution_due
Invitation: secret_digest
Identity: hostname
JobRetry: error
JobStatus: message
JoinTokens: worker manager
LogDriver: name options
Login: password identity_token registry_token
ManagedVolume: node_id node_name former_node_ids verify_error sealed_by
ManagerStatus: raft_id addr
Mount: target propagation subpath tmpfs_options seed_image merge_image merge_path
Move: why
NetworkReference: aliases options ready_aliases task_aliases
NetworkSpec: labels driver options ipam_options
NetworkTrouble: what remedy
NodeCondition: type message remedy
NodeDescription: hostname engine_version engine_labels features instance_id runtime reboot_reason reboot_error
NodeDescription: failed_reboot_id
NodeSpec: name labels
NodeStatus: message addr
NodeTrust: agent_bundle_digest agent_issuer_digest manager_bundle_digest manager_issuer_digest
OneOff: service
OperationVolume: repository backup_id new_copy_id old_copy_id displaced_copy_id source_device_id omission
PendingJob: node_id snapshot_id
Booking: node_id amounts
NodeFailure: node_id
Placement: constraints preferences affinities
Platform: architecture os
PointMark: stack purpose
PointVolume: node_id node_name copy_id omission
PortConfig: name protocol host_ip
PortMapping: protocol
Prefetch: node_id predecessor_id
Proxy: account_key_pem account_thumbprint local_ca_pem local_ca_key_pem placeholder_pem
ProxySpec: constraints image acme_directory acme_email acme_ca_pem
ProxySpec: trusted_proxies dns_provider dns_domains
RebootOperation: message remedy pending_node_ids down_node_ids degraded_service_ids moved_service_ids
RebootResult: node_id hostname skip_reason
RebootStep: node_id hostname request_id instance_id
RebootWindow: time_zone
ChangedService: name
FormerService: deferred_defaults name
HandChange: field user
Release: stack
ReleaseFailure: service reason remedy
RemedyPart: text flag
ReleaseOptions: policy commit watched_services pulling_services stale_services
ReleaseStatus: user commit action phase note warnings completed_services lost_images data_notes
Rollout: user_id services kept recreated restarted removed logins aborted_by stages working steps
ServiceCheck: service_id name
SlotExits: slot
StackLock: user reason
StackCopy: source allowed state operation_ids failure node_ids
Maintenance: user page
Removal: stack depends_on dependent_ids replica_addresses
RemovedUser: name key_ids
ReplicaVolume: container target
EarlierAttempts: drained_node_id files_task_id fallback_files_task_id files_node_id
LackedFolder: node_id path
Revision: service_id service_name
RootCA: certificate_pem key_pem digest ticket_key_pem
RootRotation: certificate_pem key_pem skipped_node_ids
ResponseHeader: name value
Route: host path protocol
RouteOptions: redirect allow backend inherit
Scale: reason
SecretReference: variable
SecretSpec: name labels template_driver
Service: pulled_images removed_slots deferred_defaults restore_error
ServiceSpec: name labels member_group
StoredLogin: registry repository
Storage: stack
Subnet: subnet ip_range gateway aux_addresses
SyncDevice: standby_node_id
Task: service_id node_id why stop_why addresses node_hostname
TaskExit: task_id cause
TaskSpec: main_container fs_group
StateReason: code args
TaskStatus: message err node_condition
Tuning: cpuset_cpus cpuset_mems swappiness cgroup_parent
Ulimit: name
UpdateConfig: canary
UpdateStatus: message
WrittenFiles: paths error
User: access_since
UserKey: label
UserSpec: name stacks domains
VirtualAddress: address
VolumeCopy: node_id node_name reason device_id
VolumeHome: node_id hostname writer_id host_paths
VolumeOperation: copy_node_id source_node_id destination_node_id target error remedy reason label images
VolumeOperation: former_images former_task_ids labels
VolumeOwner: stack service_id guests last_images
VolumeSnapshot: label
VolumeSpec: driver options labels
"""
"""Besides each record's own `id`."""

Path = tuple[tuple[type[Struct], str], ...]


def types_in(annotation: Any) -> Iterator[Any]:
    yield annotation
    for argument in get_args(annotation):
        yield from types_in(argument)


def records_in(annotation: Any) -> list[type[Struct]]:
    return [each for each in types_in(annotation) if isinstance(each, type) and issubclass(each, Struct)]


def text_paths(record: type[Struct]) -> Iterator[Path]:
    for field in plain_fields(record):
        if str in types_in(field.type):
            yield ((record, field.name),)
        for inner in records_in(field.type):
            yield from (((record, field.name), *path) for path in text_paths(inner))


def field_of(path: Path) -> str:
    return f"{path[-1][0].__name__}.{path[-1][1]}"


def name_of(path: Path) -> str:
    return ".".join((path[0][0].__name__, *(name for _, name in path)))


PATHS = [path for record in get_args(Object) for path in text_paths(record)]
REFERRING = [path for path in PATHS if field_of(path) in REFERENCES and name_of(path) != "Network.spec.name"]


def test_every_text_field_of_a_stored_type_is_classified() -> None:
    lines = (line.split() for line in OTHER_TEXT.strip().splitlines())
    listed = {f"{record.removesuffix(':')}.{name}" for record, *names in lines for name in names}
    listed |= {*REFERENCES, *(name for names in WITHOUT_NEED.values() for name in names.split())}
    assert {field_of(path) for path in PATHS if path[-1][1] != "id"} ^ listed == set(), __doc__


def planted(path: Path, text: str) -> Any:
    """Return an object that has `text` at the end of the path, and otherwise as little as possible."""
    (record, name), rest = path[0], path[1:]
    annotation = next(field.type for field in plain_fields(record) if field.name == name)
    value = planted(rest, text) if rest else text
    required = {each.name: "" for each in plain_fields(record) if each.default is each.default_factory is NODEFAULT}
    context = {Mount: {"type": MountType.VOLUME}, Revision: {"service_id": "gone"}}.get(record, {})
    if "container_id" in record.__struct_fields__:
        context = {"container_id": "task"}
    values = required | dict.fromkeys(required.keys() & {"id"}, "holder") | context
    return record(**values | {name: (value,) if get_origin(annotation) is tuple else value})


@pytest.mark.parametrize("path", REFERRING, ids=name_of)
def test_every_reference_makes_its_holder_a_dependent(path: Path) -> None:
    kind, is_id = REFERENCES[field_of(path)], path[-1][1].endswith(("_id", "payloads"))
    holder = planted(path, "the-id" if is_id else "the-name")
    subjects = {
        "secret": Secret("the-id", spec=SecretSpec("the-name", {CERTIFICATE_LABEL: "example.com"})),
        "config": Config("the-id", spec=ConfigSpec("the-name")),
        "network": Network("the-id", spec=NetworkSpec("the-name")),
    }
    dependents = Dependents(Snapshot.of(holder, Task("task", service_id="gone"), *subjects.values()))
    if kind == "volume":
        assert [each.holder for each, _ in dependents.of_volume(VolumeUse("the-name", "", False))] == [holder]
        assert list(dependents.of_volume(VolumeUse("other", "", False))) == []
        return
    (dependent,) = set_of(dependents.of(subjects[kind], Need.ROLLBACK))
    is_earlier = isinstance(holder, Stack | Release) or path[0][1] == "previous_spec"
    need = Need.ROLLBACK if is_earlier else Need.TASK if isinstance(holder, Revision) else Need.NOW
    assert dependent == (holder.id, need)
    # A stored service has the ids of what it uses, and the store's indexes have only those.
    if need is Need.NOW and (is_id or not field_of(path).endswith("_name")):
        assert set_of(dependents.of(subjects[kind], Need.NOW)) == {dependent}


def set_of(dependents: Iterator[Any]) -> set[tuple[str, Need]]:
    return {(each.holder.id, each.need) for each in dependents}
