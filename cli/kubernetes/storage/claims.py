"""Turn claims into volumes: a local or cluster volume, or a matching PersistentVolume's directory or NFS export."""

import math
import re
from collections import OrderedDict, defaultdict
from collections.abc import Mapping
from dataclasses import replace
from fractions import Fraction
from typing import NamedTuple

from pyswarm.cli.compose.document import Table
from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.kinds import METADATA, OBJECT
from pyswarm.cli.kubernetes.names import truncate_if_needed, with_hash_suffix
from pyswarm.cli.kubernetes.nodes import Value, table
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.pod_interface import STORAGE_PLUGINS, ClaimedVolume
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import PodIndex, label_selector
from pyswarm.cli.kubernetes.workloads.workload import ORDINAL, Workload
from pyswarm.common.specs.storage.volume_options import CLUSTER
from pyswarm.proto.errors import Option, Remedy

_NO_BLOCK_DEVICES = {"volumeMode": "Use Filesystem: raw block volumes are not supported."}
_NO_CLONES = "Remove it, and restore the data into the volume: volumes start empty."
_ATTRIBUTES = {"volumeAttributesClassName": "there are no storage drivers to configure"}

CLAIM_SPEC = Fields(
    "PersistentVolumeClaimSpec",
    supported={
        "volumeName": "the PersistentVolume in the input; without one, refused",
        "selector": "chooses among the PersistentVolumes in the input",
        "accessModes": "the same; a local volume may be mounted by one pod, and by jobs, which then run on its node",
        "storageClassName": "the same; without one, `cluster` makes a cluster volume, and others a local volume",
        "resources": "the same; the size limit of a cluster volume; for a local volume, ignored with a warning",
    },
    warned=_ATTRIBUTES,
    refused={**_NO_BLOCK_DEVICES, "dataSource": _NO_CLONES, "dataSourceRef": _NO_CLONES},
    defaults={"volumeMode": ("Filesystem",)},
)
CLAIM_RESOURCES = Fields(
    "VolumeResourceRequirements",
    {
        "requests": "the least capacity; a cluster volume's `limit-bytes`",
        "limits": "a cluster volume's `limit-bytes`, which makes the request its `required-bytes`",
    },
)
VOLUME_SPEC = Fields(
    "PersistentVolumeSpec",
    supported={
        "hostPath": "a bind mount",
        "local": "a bind mount",
        "nfs": "an NFS volume",
        "mountOptions": "the options of an NFS volume",
        "nodeAffinity": "constraints of the services that mount it",
        **dict.fromkeys(("claimRef", "storageClassName", "accessModes", "capacity"), "decides which claim gets it"),
    },
    without_effect=("persistentVolumeReclaimPolicy",),
    warned=_ATTRIBUTES,
    refused={
        **_NO_BLOCK_DEVICES,
        **dict.fromkeys(
            STORAGE_PLUGINS,
            Remedy("Use nfs or hostPath, or get a local volume with ", Option("--skip", "PersistentVolume"), "."),
        ),
    },
    defaults={"volumeMode": ("Filesystem",)},
)
HOST_PATH = Fields("HostPathVolumeSource", {"path": "the source", "type": "whether a missing directory is created"})
LOCAL = Fields("LocalVolumeSource", {"path": "the source, a directory"}, ("fsType",))
NFS = Fields("NFSVolumeSource", {"server": "`addr`", "path": "`device`", "readOnly": "a read-only mount"})
NODE_AFFINITY = Fields("VolumeNodeAffinity", {"required": "as a pod's required node affinity"})

_CLASS_ANNOTATIONS = ("volume.beta.kubernetes.io/storage-class", "volume.alpha.kubernetes.io/storage-class")
_ORDINAL = re.compile(r"0|[1-9][0-9]{0,9}")
_KEY_CHARACTERS_MAX = 180
"""A volume's full name, including the stack's name and an ordinal, may have up to 255 characters."""


class _ReplicaClaim(NamedTuple):
    """The claim that a StatefulSet's template makes for one replica: TEMPLATE-NAME-ORDINAL."""

    prefix: str
    ordinal: int
    service: str
    template: Reader


class Claims:
    """Resolves the claims and PersistentVolumes in the input, and collects the stack's `volumes` section."""

    def __init__(self, manifests: Manifests, workloads: Mapping[str, Workload]) -> None:
        self._manifests = manifests
        self._workloads = workloads
        self._templates = {
            f"{name}-{workload.manifest.name}": (service, template)
            for service, workload in workloads.items()
            for name, template in claim_templates(workload).items()
        }
        self._bound = _bind(manifests)
        self._volumes: dict[str, Table] = {}
        self._local_users: dict[str, dict[str, Reader]] = defaultdict(dict)
        self._mounted: set[str] = set()

    def claim(self, service: str, reference: Reader, field: str) -> ClaimedVolume | None:
        """Return the volume of the claim that `field` names."""
        name = reference.text(field)
        if (replica := self._replica_claim(name)) is not None:
            if not _is_cluster_claim(replica.template):
                self._local_users[name].setdefault(service, reference)
            return self._provisioned(
                f"{truncate_if_needed(replica.prefix, _KEY_CHARACTERS_MAX)}-{replica.ordinal}", replica.template
            )
        claim = self._manifests.required("PersistentVolumeClaim", reference, field)
        if claim is None:
            return None
        volume = self._bound.get(claim.name)
        if volume is None:
            if not _is_cluster_claim(claim.root):
                self._local_users[claim.name].setdefault(service, reference)
            return self._provisioned(truncate_if_needed(claim.name, _KEY_CHARACTERS_MAX), claim.root)
        self._mounted.add(volume.name)
        spec = volume.root.child("spec", VOLUME_SPEC)
        node_selector = spec.child("nodeAffinity", NODE_AFFINITY).child("required")
        return replace(self._persistent(spec), node_selector=node_selector or None)

    def template(self, workload: Workload, name: str, template: Reader) -> ClaimedVolume:
        prefix = truncate_if_needed(f"{name}-{workload.manifest.name}", _KEY_CHARACTERS_MAX)
        return self._provisioned(f"{prefix}-{ORDINAL}", template)

    def nfs(self, source: Reader, mount_options: tuple[str, ...] = ()) -> ClaimedVolume:
        source.check(NFS)
        server, path = source.required_text("server"), source.required_text("path")
        options = {"type": "nfs", "device": f":{path}", "o": ",".join((f"addr={server}", *mount_options))}
        # A node never changes the options of an existing volume, so different options need a different name.
        key = with_hash_suffix(f"nfs-{server}", 48, identity=f"{options['device']} {options['o']}")
        self._volumes[key] = table({"driver_opts": options}, source.location)
        return ClaimedVolume("volume", key, read_only=source.flag("readOnly"))

    def job_affinities(self, pod_counts: Mapping[str, int]) -> dict[str, list[str]]:
        """Return the affinities that keep jobs on the node of the one pod whose local volume they share.

        Any other sharing of a local volume is refused, since each node would have its own copy.
        """
        affinities: dict[str, list[str]] = defaultdict(list)
        workloads = self._workloads
        for name, references in sorted(self._local_users.items()):
            users, counts = dict(references), {service: pod_counts[service] for service in references}
            replica = self._replica_claim(name)
            if replica is not None and replica.ordinal < pod_counts[replica.service]:
                users.setdefault(replica.service, replica.template)
                counts.setdefault(replica.service, 1)
            if sum(counts.values()) <= 1:
                continue
            # A pre-install hook runs before the other pod exists, so it cannot have an affinity to that pod.
            jobs = [
                key for key in users if workloads[key].is_job and "pre-install" not in workloads[key].manifest.hooks
            ]
            owners = sorted(users.keys() - jobs)
            if len(owners) == 1 and counts[owners[0]] == 1 and not workloads[owners[0]].is_job:
                # An affinity cannot name one of several replicas; the scheduler sends a job to its volume's node.
                for job in jobs if pod_counts[owners[0]] == 1 else ():
                    affinities[job].append(f"service=={owners[0]}")
                    users[job].warn("", f"makes the job run only on the node of {users[owners[0]].subject}")
                continue
            subjects = sorted(reference.subject for reference in users.values())
            references[min(references)].error(
                "",
                f"shares PersistentVolumeClaim/{name} between several pods (of {', '.join(subjects[:5])}), but a local "
                "volume is a separate directory on each node",
                "Add an nfs or hostPath PersistentVolume for the claim, or use it in one pod only; a StatefulSet's "
                "volumeClaimTemplates give each replica its own volume.",
            )
        return affinities

    def warn_of_unused_volumes(self) -> None:
        reason = "no mounted PersistentVolumeClaim matches it"
        if self._templates:
            reason += ", and volumeClaimTemplates always get local volumes, which start empty"
        for volume in self._manifests.of_kind("PersistentVolume"):
            if volume.name not in self._mounted:
                volume.root.warn("", f"is ignored: {reason}")

    def section(self) -> dict[str, Value]:
        return dict(sorted(self._volumes.items()))

    def _replica_claim(self, name: str) -> _ReplicaClaim | None:
        prefix, _, ordinal = name.rpartition("-")
        if prefix not in self._templates or not _ORDINAL.fullmatch(ordinal):
            return None
        return _ReplicaClaim(prefix, int(ordinal), *self._templates[prefix])

    def _provisioned(self, key: str, claim: Reader) -> ClaimedVolume:
        spec = claim.child("spec", CLAIM_SPEC)
        if spec.text("volumeName") or label_selector(spec, "selector"):
            spec.error(
                "",
                "asks for an existing PersistentVolume, and none in the input is available to it",
                "Add that PersistentVolume. For a volume of this stack, remove volumeName and selector.",
            )
        if _is_cluster_claim(claim):
            self._volumes[key] = table({"driver": CLUSTER, "driver_opts": _cluster_options(claim)}, claim.location)
            return ClaimedVolume("volume", key)
        if spec.has("resources"):
            spec.ignore("resources", "a local volume has no size limit")
        if spec.has("storageClassName"):
            spec.ignore("storageClassName", "the claim becomes a local volume")
        self._volumes[key] = table({}, claim.location)
        return ClaimedVolume("volume", key)

    def _persistent(self, spec: Reader) -> ClaimedVolume:
        if spec.has("nfs"):
            return self.nfs(spec.child("nfs"), spec.texts("mountOptions"))
        if spec.has("mountOptions"):
            spec.ignore("mountOptions", "only NFS volumes have options")
        source = spec.child("local", LOCAL) if spec.has("local") else spec.child("hostPath", HOST_PATH)
        path = source.text("path")
        if not path.startswith("/") and not any(map(spec.has, STORAGE_PLUGINS)):
            source.error("path", "must be an absolute path", "Give the volume a hostPath, local or nfs source.")
        creates = spec.has("hostPath") and source.text("type") in ("", "DirectoryOrCreate")
        return ClaimedVolume("bind", path, creates_source=creates)


def claim_templates(workload: Workload) -> dict[str, Reader]:
    """Return a StatefulSet's claim templates by name."""
    templates = workload.spec.children("volumeClaimTemplates", OBJECT) if workload.kind == "StatefulSet" else []
    return {template.child("metadata", METADATA).required_text("name"): template for template in templates}


def _is_cluster_claim(claim: Reader) -> bool:
    return claim.child("spec", CLAIM_SPEC).text("storageClassName") == CLUSTER


def _cluster_options(claim: Reader) -> dict[str, Value]:
    spec = claim.child("spec", CLAIM_SPEC)
    if any(mode.endswith("Many") for mode in spec.texts("accessModes")):
        spec.warn("accessModes", "cannot be met: one pod at a time uses a cluster volume")
    resources = spec.child("resources", CLAIM_RESOURCES)
    request, limit = (resources.child(key).quantity("storage") for key in ("requests", "limits"))
    sizes = {"required-bytes": request, "limit-bytes": limit} if limit else {"limit-bytes": request}
    return {key: str(math.ceil(size)) for key, size in sizes.items() if size}


def _bind(manifests: Manifests) -> dict[str, Manifest]:
    """Return each claim's PersistentVolume: the one set by `volumeName` or `claimRef`, or the smallest that fits."""
    claims = manifests.of_kind("PersistentVolumeClaim")
    free = {volume.name: volume for volume in manifests.of_kind("PersistentVolume")}
    bound: dict[str, Manifest] = {}
    for volume in list(free.values()):
        if claim_name := volume.root.child("spec").child("claimRef").text("name"):
            bound.setdefault(claim_name, free.pop(volume.name))
    volume_names = {claim.name: claim.root.child("spec", CLAIM_SPEC).text("volumeName") for claim in claims}
    bound.update({claim: free.pop(name) for claim, name in volume_names.items() if name in free})
    unbound = _UnboundVolumes(free)
    for claim in claims:
        if claim.name not in bound and not volume_names[claim.name] and (match := unbound.take(claim)) is not None:
            bound[claim.name] = match
    return bound


class _VolumeProperties(NamedTuple):
    """The properties of a PersistentVolume, or the minimum that a claim requests."""

    capacity: Fraction
    storage_class: str
    access_modes: tuple[str, ...]

    def satisfies(self, request: "_VolumeProperties") -> bool:
        has_modes = set(request.access_modes).issubset(self.access_modes)
        return has_modes and self.storage_class == request.storage_class and self.capacity >= request.capacity


class _UnboundVolumes:
    """Equal volumes are grouped and labels are indexed, so that a claim is not compared with every volume."""

    def __init__(self, volumes: Mapping[str, Manifest]) -> None:
        self._volumes = volumes
        self._index = PodIndex({name: volume.labels for name, volume in volumes.items()})
        self._props = {name: _props_of(pv, pv.root.child("spec").child("capacity")) for name, pv in volumes.items()}
        self._groups: dict[_VolumeProperties, OrderedDict[str, None]] = defaultdict(OrderedDict)
        for name, props in self._props.items():
            self._groups[props][name] = None

    def take(self, claim: Manifest) -> Manifest | None:
        spec = claim.root.child("spec")
        request = _props_of(claim, spec.child("resources", CLAIM_RESOURCES).child("requests"))
        if selector := label_selector(spec, "selector"):
            names = [name for name in self._index.select(selector) if name in self._groups[self._props[name]]]
        else:
            names = [next(iter(group)) for group in self._groups.values() if group]
        fitting = [(self._props[name], name) for name in names if self._props[name].satisfies(request)]
        if not fitting:
            if not selector and any(props.satisfies(request) for props in self._groups):
                claim.root.error(
                    "",
                    "competes with other claims for the PersistentVolumes that fit",
                    "Set spec.volumeName in the claims that are to have them.",
                )
            return None
        props, name = min(fitting)
        del self._groups[props][name]
        # Kubernetes stores a binding, whereas here each deploy computes it again.
        if len(fitting) > 1 or (self._groups[props] and not selector):
            claim.root.error(
                "",
                "fits several PersistentVolumes, so a later deploy could give it another one's data",
                f"Set spec.volumeName: {name}",
            )
        return self._volumes[name]


def _props_of(manifest: Manifest, resources: Reader) -> _VolumeProperties:
    spec = manifest.root.child("spec")
    annotated = (manifest.annotations[key] for key in _CLASS_ANNOTATIONS if key in manifest.annotations)
    class_name = next(annotated, spec.text("storageClassName"))
    return _VolumeProperties(
        resources.quantity("storage") or Fraction(), class_name, tuple(sorted(spec.texts("accessModes")))
    )
