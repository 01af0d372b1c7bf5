"""The kinds that manifests may contain, with their API versions and the fields at their top level."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from pyswarm.cli.kubernetes.fields import Fields


@dataclass(frozen=True)
class Kind:
    """`versions` has the current API version first. `effect` is what the kind becomes, or why it is ignored."""

    versions: tuple[str, ...]
    effect: str
    treatment: Literal["supported", "without effect", "warned"] = "supported"
    is_namespaced: bool = True
    fields: Fields | None = None


def _top_level(type_name: str, supported: Mapping[str, str], *without_effect: str) -> Fields:
    return Fields(type_name, supported, ("apiVersion", "kind", "metadata", "status", *without_effect))


OBJECT = _top_level("this kind", {"spec": ""})
CONFIG_MAP = _top_level(
    "ConfigMap",
    {"data": "a config for each mounted key; variables get the value itself", "binaryData": "the same, from base64"},
    "immutable",
)
SECRET = _top_level(
    "Secret",
    {
        "data": "a secret for each used key; an empty value becomes an empty config",
        "stringData": "the same; it overrides `data`",
        "type": "any, but a used Secret must not be a service account token",
    },
    "immutable",
)
_ROLE = _top_level("Role", {"rules": "", "aggregationRule": ""})
_BINDING = _top_level("RoleBinding", {"subjects": "", "roleRef": ""})
_ACCOUNT = _top_level("ServiceAccount", {"automountServiceAccountToken": "", "imagePullSecrets": ""}, "secrets")

METADATA = Fields(
    "ObjectMeta",
    supported={
        "name": "the service is STACK_NAME; a name that is too long, has dots or is taken gets a suffix",
        "generateName": "the name, if there is none",
        "namespace": "part of the DNS names; all objects must have the same",
        "labels": "service labels; in a pod template, container labels",
        "annotations": "in a pod template, container labels; Helm hooks order Jobs",
        "ownerReferences": "a workload whose owner is in the input is left out",
    },
    without_effect=(
        "clusterName", "creationTimestamp", "deletionGracePeriodSeconds", "deletionTimestamp", "finalizers",
        "generation", "managedFields", "resourceVersion", "selfLink", "uid",
    ),
)  # fmt: skip

_APPS = ("apps/v1", "apps/v1beta2", "apps/v1beta1", "extensions/v1beta1")
_RBAC = ("rbac.authorization.k8s.io/v1", "rbac.authorization.k8s.io/v1beta1", "rbac.authorization.k8s.io/v1alpha1")
_NETWORKING = ("networking.k8s.io/v1", "networking.k8s.io/v1beta1", "extensions/v1beta1")
_BINDING_EFFECT = "refused if it gives a workload access to the Kubernetes API; a warning if its role does not exist"

KINDS: Mapping[str, Kind] = {
    "Deployment": Kind(_APPS, "a replicated service", fields=OBJECT),
    "StatefulSet": Kind(_APPS[:3], "a replicated service with stable slots", fields=OBJECT),
    "DaemonSet": Kind(_APPS, "a global service", fields=OBJECT),
    "ReplicaSet": Kind(_APPS, "a replicated service", fields=OBJECT),
    "ReplicationController": Kind(("v1",), "a replicated service", fields=OBJECT),
    "Pod": Kind(("v1",), "a service with one replica; a job unless it always restarts", fields=OBJECT),
    "Job": Kind(("batch/v1",), "a replicated job", fields=OBJECT),
    "CronJob": Kind(("batch/v1", "batch/v1beta1", "batch/v2alpha1"), "a scheduled job", fields=OBJECT),
    "Service": Kind(("v1",), "DNS names, port maps and published ports of the selected workloads", fields=OBJECT),
    "Ingress": Kind(_NETWORKING, "routes; port 80 if it has one backend, no host and no TLS", fields=OBJECT),
    "ConfigMap": Kind(("v1",), "configs and variables", fields=CONFIG_MAP),
    "Secret": Kind(("v1",), "secrets", fields=SECRET),
    "PersistentVolumeClaim": Kind(("v1",), "a local volume, or the PersistentVolume that it matches", fields=OBJECT),
    "PersistentVolume": Kind(("v1",), "a bind mount or NFS volume", is_namespaced=False, fields=OBJECT),
    "PodDisruptionBudget": Kind(("policy/v1", "policy/v1beta1"), "`deploy.move_config.parallelism`", fields=OBJECT),
    "HorizontalPodAutoscaler": Kind(
        ("autoscaling/v2", "autoscaling/v1", "autoscaling/v2beta2", "autoscaling/v2beta1"),
        "`deploy.autoscale`",
        fields=OBJECT,
    ),
    "NetworkPolicy": Kind(_NETWORKING, "refused if it limits peers, egress or a declared port", fields=OBJECT),
    "RoleBinding": Kind(_RBAC, _BINDING_EFFECT, fields=_BINDING),
    "ClusterRoleBinding": Kind(_RBAC, _BINDING_EFFECT, is_namespaced=False, fields=_BINDING),
    "Role": Kind(_RBAC, "", "without effect", fields=_ROLE),
    "ClusterRole": Kind(_RBAC, "", "without effect", is_namespaced=False, fields=_ROLE),
    "ServiceAccount": Kind(("v1",), "", "without effect", fields=_ACCOUNT),
    "Namespace": Kind(("v1",), "", "without effect", is_namespaced=False, fields=OBJECT),
    "StorageClass": Kind(
        ("storage.k8s.io/v1", "storage.k8s.io/v1beta1"), "claims become local volumes", "warned", is_namespaced=False
    ),
    "PriorityClass": Kind(
        ("scheduling.k8s.io/v1", "scheduling.k8s.io/v1beta1"), "tasks are not preempted", "warned", is_namespaced=False
    ),
    "PodSecurityPolicy": Kind(
        ("policy/v1beta1", "extensions/v1beta1"),
        "each node's settings decide which privileges tasks may have",
        "warned",
        is_namespaced=False,
    ),
}

WORKLOAD_KINDS = tuple(KINDS)[:8]
"""If two workloads have the same name, the one whose kind comes first here keeps it."""
