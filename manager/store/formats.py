"""Store format versions: what all managers can read during a rolling upgrade (pure).

All managers apply the same entries, so no entry may contain anything that one of them does not know. `Cluster.format`
is the format that they all support. A release that stores something new, or changes what an entry does, increments
FORMAT and lists its additions in SINCE. Those cannot be written until the last manager is upgraded. The leader then
raises the cluster's format (leader/upgrade.py), and an older manager stops at that entry instead of continuing with
incomplete state. Writes that managers initiate themselves must wait for that too.

A new field keeps its default where it is unused, and that default is zero, empty or None. Nothing that a released
version has stored is ever removed: the next version has to read it.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.manager.store.changes import Change, Delete, Expect
from pyswarm.manager.store.kinds import KINDS, KINDS_BY_NAME
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.fields import name_finder
from pyswarm.proto.model.spec import spec_fields

FORMAT: Final = 8
"""The format that this version reads and writes."""

AUDIT_FORMAT: Final = 3
"""The format from which entries may carry audit records."""

SINCE: Final[Mapping[str, int]] = {
    **{kind.record.__name__: kind.since for kind in KINDS if kind.since > 1},
    **{name: field.since for name, field in spec_fields().items() if field.since > 1},
    "ClusterSpec.data_path_port": 2,
    "ClusterSpec.default_address_pools": 2,
    "ClusterSpec.hidden_from_workers": 2,
    "ClusterSpec.labels": 2,
    "ClusterSpec.mesh_nodes": 2,
    "ClusterSpec.remove_down_nodes_after_seconds": 2,
    "ClusterSpec.subnet_size": 2,
    "ClusterSpec.without_effect": 2,
    "Node.agent_certificate_since": 2,
    "Node.manager_certificate_since": 2,
    "Node.number": 2,
    "NodeDescription.allowance": 2,
    "NodeDescription.data_path": 2,
    "NodeStatus.has_left": 2,
    "NodeStatus.network_troubles": 2,
    "Service.as_sent": 2,
    "Service.hold": 2,
    "Service.virtual_addresses": 2,
    "Stack.networks": 2,
    "Stack.previous_networks": 2,
    "Task.addresses": 2,
    "TaskStatus.is_shut": 2,
    "Cluster.logins": 3,
    "Cluster.restored_at": 3,
    "ClusterImage.architecture": 3,
    "Node.trust": 3,
    "NodeDescription.allocatable": 3,
    "NodeDescription.features": 3,
    "NodeDescription.instance_id": 3,
    "NodeDescription.runtime": 3,
    "NodeStatus.conditions": 3,
    "NodeStatus.is_restarting": 3,
    "RootCA.external_cas": 3,
    "RootCA.rotation": 3,
    "RootCA.ticket_key_pem": 3,
    "Service.logins": 3,
    "Stack.replaced_payloads": 3,
    "Task.drain_connections_until": 3,
    "TaskStatus.host_ports": 3,
    "TaskStatus.node_condition": 3,
    "NodeDescription.failed_reboot_id": 4,
    "NodeDescription.reboot_error": 4,
    "NodeDescription.reboot_reason": 4,
    "NodeDescription.reboot_required_since": 4,
    "Cluster.floating_address": 4,
    "Cluster.is_floating_address_paused": 4,
    "ManagerStatus.raft_port": 4,
    "Node.floating": 4,
    "NodeStatus.reason": 4,
    "Stack.earlier": 4,
    "StateReason": 4,
    "Task.port_wait": 4,
    "Task.stop_reason": 4,
    "TaskStatus.reason": 4,
    "UpdateStatus.reason": 4,
    "VolumeCopy.origin": 4,
    "TaskStatus.listeners": 4,
    "TaskStatus.discarded_files": 4,
    "Backup.is_protected": 4,
    "ClusterImage.built_on": 4,
    "ClusterImage.inputs_digest": 4,
    "ClusterImage.stack": 4,
    "ClusterVolume.replicated_at": 4,
    "ClusterVolume.snapshot_attempted_at": 4,
    "ClusterVolume.snapshot_error": 4,
    "VolumeHome.host_paths": 4,
    "VolumeHome.writer_id": 4,
    "VolumeHome.written_volumes": 4,
    "VolumeSnapshot.is_scheduled": 4,
    "ProxySpec.trusted_proxies": 4,
    "ProxySpec.accepts_proxy_protocol": 4,
    "ProxySpec.http_port": 4,
    "ProxySpec.https_port": 4,
    "ProxySpec.has_access_log": 4,
    "ProxySpec.dns_provider": 4,
    "ProxySpec.dns_secret": 4,
    "ProxySpec.dns_domains": 4,
    "AcmeOrder.dns_value": 4,
    "HostCertificate.challenge_records": 4,
    "ProxySpec.dns_wait_seconds": 5,
    "FloatingStatus.interfaces": 5,
    "NetworkTrouble.silent_peers": 5,
    "Service.is_stopped": 5,
    "Service.pulled_images": 5,
    "Service.is_update_repeated": 5,
    "TaskStatus.is_checked": 5,
    "ContainerStatus.layer_full": 5,
    "Revision.merge_images_since": 5,
    "TaskStatus.folders": 5,
    "Task.required_folders": 5,
    "WrittenFiles.is_kept": 5,
    "ClusterImage.has_no_registry": 5,
    "ClusterImage.orphaned_since": 5,
    "SyncDevice": 5,
    "ClusterVolume.device": 5,
    "ClusterVolume.conversion_error": 5,
    "OperationVolume.source_device_id": 5,
    "OperationVolume.new_device": 5,
    "OperationVolume.old_device": 5,
    "VolumeCopy.device_id": 5,
    "Cluster.default_user_namespace": 5,
    "UserSpec.quota": 5,
    "UserSpec.requires_user_namespace": 5,
    "DataPath.local_address": 6,
    "Task.node_hostname": 6,
    "Task.prefetch": 6,
    "User.measured_disk_bytes": 6,
    "VolumeCopy.used_seconds": 6,
    "VolumeOperation.copy_node_id": 6,
    "Cluster.has_data_locations": 7,
    "Revision.removal": 7,
    "Service.identities": 7,
    "Service.removed_slots": 7,
    "Service.working_version": 7,
    "Task.booking": 7,
    "Task.earlier": 7,
    "Task.identity": 7,
    "Task.keeps_files": 7,
    "Task.node_failures": 7,
    "BackupPolicy.is_default": 8,
    "BackupPolicy.is_off": 8,
    "Cluster.takes_inventories": 8,
    "DataLocation.presence": 8,
    "Node.inventory": 8,
    "Service.deferred_defaults": 8,
    "Service.keeps": 8,
    "EarlierAttempts.has_served": 8,
    "TaskStatus.has_served": 8,
    "Task.files_fate": 8,
    "Task.sets_files_aside": 8,
    "DataUse.awaits_deploy": 8,
    "DataUse.replica_volume": 8,
    "Task.keeps_volumes": 8,
    "JobStatus.is_restored": 8,
    "Service.has_previous_ended": 8,
    "Service.renewed_version": 8,
    "Service.found_folders": 8,
    "HostFolder.disk_id": 8,
    "DataLocation.disk_id": 8,
    "TaskStatus.named_volumes": 8,
}
"""The format that introduced each kind of object (see kinds.py) or change ("Reserve"), field ("TaskSpec.gpus") or enum
value ("Role.WITNESS"). The fields of a service's spec declare theirs in proto/model.
"""

_DESCRIPTIONS: Final[Mapping[str, str]] = {
    "Cluster.default_user_namespace": "--default-userns",
    "Cluster.floating_address": "a floating address",
    "ClusterVolume.snapshot_attempted_at": "the option snapshot-schedule",
    "ContainerSpec.post_start": "a post_start hook",
    "EndpointSpec.routes": "a route",
    "FailureAction.RETRY": "the failure action retry, which Kubernetes workloads use,",
    "Mount.exclusive": "an exclusive mount",
    "Mount.merge_image": "a writable folder of a Compose project",
    "NodeDescription.runtime": "a node that uses Docker Engine",
    "Proxy": "the proxy of routes",
    "ProxySpec.accepts_proxy_protocol": "the PROXY protocol",
    "ProxySpec.dns_domains": "a DNS provider",
    "ProxySpec.dns_provider": "a DNS provider",
    "ProxySpec.dns_secret": "a DNS provider",
    "ProxySpec.dns_wait_seconds": "--dns-wait",
    "ProxySpec.has_access_log": "the proxy's access log",
    "ProxySpec.http_port": "changing the proxy's ports",
    "ProxySpec.https_port": "changing the proxy's ports",
    "ProxySpec.trusted_proxies": "a trusted proxy",
    "Reboots": "a rolling reboot",
    "Route.options": "a route with options",
    "RouteOptions.cors_preflight": "the route option cors_preflight",
    "RouteOptions.inherit": "the route option inherit",
    "Service.is_stopped": "stopping a service",
    "Service.pulled_images": "`compose pull`, unlike `up --pull always`,",
    "ServiceSpec.member_group": "deploy.member_group",
    "ServiceSpec.persistence": "deploy.persistent",
    "ServiceSpec.stable_slots": "stable_slots, which every StatefulSet uses,",
    "ServiceSpec.time_limit_seconds": "a job's time limit",
    "Stack.replaced_payloads": "changing the content of a stack's secret or config in a deploy",
    "TaskSpec.one_off": "`compose run`",
    "TaskSpec.restarts": "restarting a service, unlike `service update --force`,",
    "UserSpec.quota": "a quota",
    "UserSpec.requires_user_namespace": "--require-userns",
    "VolumeOperation.copy_node_id": "restoring a folder's copy from another node",
}
"""User-facing descriptions of the names in SINCE that no more specific check rejects first."""


class ManagerTooOld(FailedPrecondition):
    """This version cannot read the replicated state, and must not continue without it."""

    remedy = (
        "Install the version that the other managers run on this machine, then restart its pyswarmd: "
        "the manager resumes where it stopped, and containers are not touched."
    )


class NotUpgradedYet(FailedPrecondition):
    remedy = "Upgrade the remaining managers (`pyswarm node ls` shows versions), then try again."


def check_readable(snapshot: Snapshot, max_format: int | None = None) -> None:
    """Raise ManagerTooOld if the cluster's format is newer than `max_format`, by default this version's."""
    max_format = FORMAT if max_format is None else max_format
    if snapshot.cluster is not None and snapshot.cluster.format > max_format:
        raise ManagerTooOld(
            "this manager's version is too old for the cluster's state: "
            f"the managers store format {snapshot.cluster.format}, and this one reads {max_format}"
        )


def can_store(snapshot: Snapshot, name: str) -> bool:
    """Return whether all managers can read the field or kind that `SINCE` lists under this name."""
    return snapshot.cluster is None or snapshot.cluster.format >= SINCE[name]


def has_older_managers(snapshot: Snapshot) -> bool:
    return snapshot.cluster is not None and snapshot.cluster.format < FORMAT


def check_writable(changes: Iterable[Change], snapshot: Snapshot) -> None:
    """Raise NotUpgradedYet when `changes` hold something that not all managers can read."""
    cluster = snapshot.cluster
    if cluster is None or cluster.format >= FORMAT:
        return
    new_names = frozenset(name for name, since in SINCE.items() if since > cluster.format)
    for change in changes:
        if isinstance(change, (Delete, Expect)):  # they hold no record, only the name of its kind
            used: Iterable[str] = new_names & {KINDS_BY_NAME[change.kind].record.__name__}
        else:
            used = name_finder(type(change), new_names)(change)
        for name in used:
            raise NotUpgradedYet(f"{_DESCRIPTIONS.get(name, name)} is not available until all managers are upgraded")
