"""Read a workload of any kind: its pod template, its replica count and its key under `services:`."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace

from pyswarm.cli.kubernetes.kinds import METADATA, WORKLOAD_KINDS
from pyswarm.cli.kubernetes.names import truncate_if_needed, with_hash_suffix
from pyswarm.cli.kubernetes.objects import Manifest, Manifests
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import equality_selector, label_selector, matches
from pyswarm.cli.kubernetes.workloads.tables import JOB_SPEC, JOB_TEMPLATE, POD_TEMPLATE, SPECS
from pyswarm.common.values.object_name import NAME_CHARACTERS_MAX
from pyswarm.proto.errors import InvalidArgument

ORDINAL = "{{.Task.Ordinal}}"
POD_NAME_LABEL = "statefulset.kubernetes.io/pod-name"
POD_INDEX_LABEL = "apps.kubernetes.io/pod-index"

_ORDINAL = re.compile(r"0|[1-9][0-9]{0,8}")
_TASK_ID_CHARACTERS = 25
_SERVICE_KEY_CHARACTERS_MIN = 8
"""The stack name must leave at least this much room for a service's key, which may be a hash."""


@dataclass(frozen=True)
class Workload:
    """A workload of any kind. `service` is its key under `services:`. `labels` and `annotations` are those of its pods.

    `job_spec` is the JobSpec of a Job or CronJob, and otherwise the same as `spec`. `replicas` is the number of
    completions for a job, and 1 for a DaemonSet.
    """

    manifest: Manifest
    service: str
    spec: Reader
    job_spec: Reader
    pod_spec: Reader
    labels: Mapping[str, str]
    annotations: Mapping[str, str]
    restart_policy: str
    replicas: int

    @property
    def kind(self) -> str:
        return self.manifest.kind

    @property
    def is_job(self) -> bool:
        return self.kind in ("Job", "CronJob") or (self.kind == "Pod" and self.restart_policy != "Always")

    @property
    def is_replicated(self) -> bool:
        return not self.is_job and self.kind != "DaemonSet"

    @property
    def hostname(self) -> str:
        """The name of its pods, with placeholders."""
        name = self.manifest.name.replace(".", "-")
        if self.kind == "StatefulSet":
            return f"{name}-{ORDINAL}"
        if self.kind == "Pod":
            return name[:NAME_CHARACTERS_MAX].rstrip("-")
        return name[: NAME_CHARACTERS_MAX - _TASK_ID_CHARACTERS - 1] + "-{{.Task.ID}}"

    @property
    def subdomain(self) -> str:
        return self.spec.text("serviceName") if self.kind == "StatefulSet" else ""

    @property
    def selectable_labels(self) -> Mapping[str, str]:
        """The pods' labels, with those that Kubernetes' controllers add if they are the same for all pods."""
        name = self.manifest.name
        if self.kind == "Job":
            return {"job-name": name, "batch.kubernetes.io/job-name": name, **self.labels}
        if self.kind == "StatefulSet" and self.replicas <= 1:
            return {POD_NAME_LABEL: f"{name}-0", POD_INDEX_LABEL: "0", **self.labels}
        return self.labels

    def ordinal_selected_by(self, labels: Mapping[str, str]) -> int | None:
        """Return the one replica of a StatefulSet that a Service's selector matches, if it names one."""
        ordinal = labels.get(POD_INDEX_LABEL) or labels.get(POD_NAME_LABEL, "").rpartition("-")[2]
        if self.kind != "StatefulSet" or not _ORDINAL.fullmatch(ordinal):
            return None
        pod_labels = {POD_NAME_LABEL: f"{self.manifest.name}-{ordinal}", POD_INDEX_LABEL: ordinal, **self.labels}
        return int(ordinal) if matches(equality_selector(labels), pod_labels) else None


def read_workloads(manifests: Manifests, stack: str) -> dict[str, Workload]:
    """Return the workloads by their keys under `services:`, sorted. Raises InvalidArgument for the stack's name."""
    workloads: dict[str, Workload] = {}
    for manifest in manifests.of_kind(*WORKLOAD_KINDS):
        workload = _workload(manifest)
        if workload is not None:
            key = next(key for key in _keys(workload, manifests, stack) if key not in workloads)
            workloads[key] = replace(workload, service=key)
    return dict(sorted(workloads.items()))


def _keys(workload: Workload, manifests: Manifests, stack: str) -> Iterator[str]:
    """Yield the keys that the workload may have, best first. Kubernetes names have no `_`, so keys never collide."""
    name, subject = workload.manifest.name, workload.manifest.subject
    length_max = NAME_CHARACTERS_MAX - len(stack) - 1
    # A service's key is also a DNS name, which must not add the workload to a Service that does not select it.
    service = manifests.get("Service", name)
    labels = service.root.child("spec").text_map("selector") if service else {}
    is_selected = matches(equality_selector(labels), workload.selectable_labels)
    if (
        "." not in name
        and len(name) <= length_max
        and (is_selected or workload.ordinal_selected_by(labels) is not None)
    ):
        yield name
    if length_max < _SERVICE_KEY_CHARACTERS_MIN:
        raise InvalidArgument(
            f"the stack name is too long: within the length limit for service names, it leaves no room for the name "
            f"of {subject}",
            remedy="Use a shorter stack name.",
        )
    plain = name.replace(".", "_")
    if len(name) <= length_max:
        yield from [plain] if plain != name else []
        yield truncate_if_needed(f"{plain}_{workload.kind.lower()}", length_max, identity=subject)
    yield with_hash_suffix(name, length_max, identity=subject)
    yield with_hash_suffix(name, length_max, identity=str(workload.manifest.root.location))


def _workload(manifest: Manifest) -> Workload | None:
    root, kind = manifest.root, manifest.kind
    if not root.require("spec"):
        return None
    if kind == "Pod":
        spec = root.child("spec")
        restart_policy = spec.choice("restartPolicy", ("Always", "OnFailure", "Never"), "Always")
        return Workload(manifest, "", spec, spec, spec, manifest.labels, manifest.annotations, restart_policy, 1)
    spec = job_spec = root.child("spec", SPECS[kind])
    if kind == "CronJob":
        job_template = spec.child("jobTemplate", JOB_TEMPLATE)
        job_template.child("metadata", METADATA)
        job_spec = job_template.child("spec", JOB_SPEC)
    template = job_spec.child("template", POD_TEMPLATE)
    if not job_spec.require("template") or not template.require("spec"):
        return None
    metadata, pod_spec = template.child("metadata", METADATA), template.child("spec")
    labels, annotations = metadata.text_map("labels"), metadata.text_map("annotations")
    if kind in ("Job", "CronJob"):
        restart_policy = pod_spec.choice("restartPolicy", ("Never", "OnFailure"), "Never")
        replicas = job_spec.integer("completions", job_spec.integer("parallelism", 1))
        if not replicas or not job_spec.integer("parallelism", 1) or job_spec.flag("suspend"):
            root.warn("", "is left out: it is suspended, or its parallelism or number of completions is 0")
            return None
    else:
        restart_policy = pod_spec.choice("restartPolicy", ("Always",), "Always")
        replicas = 1 if kind == "DaemonSet" else spec.integer("replicas", 1)
        _check_selector(kind, spec, labels)
    return Workload(manifest, "", spec, job_spec, pod_spec, labels, annotations, restart_policy, replicas)


def _check_selector(kind: str, spec: Reader, labels: Mapping[str, str]) -> None:
    is_map = kind == "ReplicationController"
    selector = equality_selector(spec.text_map("selector")) if is_map else label_selector(spec, "selector")
    if not matches(selector, labels):
        spec.error("selector", "does not match the labels of the pod template", "Give the template these labels.")
