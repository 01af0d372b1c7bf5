"""The downward API: the values of `fieldRef` and `resourceFieldRef`, for variables and files."""

import json
import math
import re
from collections.abc import Mapping

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.pod.resources import ContainerResources
from pyswarm.cli.kubernetes.pod.values import Parts, Placeholder, joined, literal_text
from pyswarm.cli.kubernetes.pod_interface import PodContext
from pyswarm.cli.kubernetes.reader import Reader, suggestion

FIELD_SELECTOR = Fields(
    "ObjectFieldSelector",
    supported={"fieldPath": "a constant or a placeholder; `metadata.uid` is the task's id"},
    without_effect=("apiVersion",),
)
RESOURCE_SELECTOR = Fields(
    "ResourceFieldSelector",
    supported={
        "resource": "a constant; ignored with a warning if it is a limit that the container does not have",
        "containerName": "the container",
        "divisor": "the unit",
    },
)

_SUBSCRIPT = re.compile(r"(metadata\.labels|metadata\.annotations)\['([^']+)'\]")
_RESOURCES = tuple(
    f"{section}.{name}" for section in ("limits", "requests") for name in ("cpu", "memory", "ephemeral-storage")
)


class DownwardApi:
    """Resolves the downward API references of one pod. `resources` is keyed by container name."""

    def __init__(self, spec: Reader, context: PodContext, resources: Mapping[str, ContainerResources]) -> None:
        self._spec = spec
        self._context = context
        self._resources = resources

    def field(self, parent: Reader, *, is_file: bool) -> Parts | None:
        """Return the value of the `fieldRef` in `parent`, or None after an error."""
        selector = parent.child("fieldRef", FIELD_SELECTOR)
        path = selector.required_text("fieldPath")
        if match := _SUBSCRIPT.fullmatch(path):
            return self._mapping(match[1]).get(match[2], ())
        if is_file and path in ("metadata.labels", "metadata.annotations"):
            return _listing(self._mapping(path))
        values = self._metadata() if is_file else self._metadata() | self._placement()
        if path and path not in values:
            usage = "a file" if is_file else "a variable"
            selector.error("fieldPath", f'"{path}" is not available in {usage}', suggestion(path, values))
        return values.get(path)

    def resource(self, parent: Reader, own_container: str) -> Parts | None:
        """Return the value of the `resourceFieldRef` in `parent`, rounded up to its divisor; None if there is none."""
        selector = parent.child("resourceFieldRef", RESOURCE_SELECTOR)
        container = selector.text("containerName", own_container)
        if container not in self._resources:
            selector.error("containerName", "must name a container of the pod", suggestion(container, self._resources))
            return None
        if not selector.require("resource") or not selector.choice("resource", _RESOURCES):
            return None
        section, _, name = selector.text("resource").partition(".")
        resources = self._resources[container]
        amount = (resources.limits if section == "limits" else resources.requests).get(name)
        if section == "limits" and not amount:
            # Kubernetes would use the node's capacity. Programs assume the same if GOMAXPROCS or similar is not set.
            parent.ignore("resourceFieldRef", "the container has no such limit, and the node's capacity is not known")
            return None
        return (str(math.ceil((amount or 0) / (selector.quantity("divisor") or 1))),)

    def _pod_name(self) -> Parts:
        name = self._context.hostname
        return (Placeholder(name) if "{{" in name else name,)

    def _metadata(self) -> dict[str, Parts]:
        return {
            "metadata.name": self._pod_name(),
            "metadata.namespace": (self._context.namespace,),
            "metadata.uid": (Placeholder("{{.Task.ID}}"),),
        }

    def _placement(self) -> dict[str, Parts]:
        spec, node_address = self._spec, (Placeholder("{{.Node.Address}}"),)
        address = node_address if spec.flag("hostNetwork") else (Placeholder("{{.Task.Address}}"),)
        return {
            "spec.nodeName": (Placeholder("{{.Node.Hostname}}"),),
            "spec.serviceAccountName": (spec.text("serviceAccountName") or spec.text("serviceAccount", "default"),),
            "status.hostIP": node_address,
            "status.hostIPs": node_address,
            "status.podIP": address,
            "status.podIPs": address,
        }

    def _mapping(self, path: str) -> dict[str, Parts]:
        """Return the annotations, or the labels with those that the workload's controller adds."""
        context = self._context
        if path == "metadata.annotations":
            return {name: joined((value,)) for name, value in context.annotations.items()}
        labels = {name: joined((value,)) for name, value in context.labels.items()}
        if context.kind == "StatefulSet":
            labels["statefulset.kubernetes.io/pod-name"] = self._pod_name()
            labels["apps.kubernetes.io/pod-index"] = (Placeholder("{{.Task.Ordinal}}"),)
        elif context.kind in ("Job", "CronJob"):
            labels["job-name"] = labels["batch.kubernetes.io/job-name"] = (context.name,)
        return labels


def _listing(values: Mapping[str, Parts]) -> Parts:
    """Return the lines `NAME="VALUE"`, sorted, without a final newline."""
    parts: list[Parts] = []
    for name, value in sorted(values.items()):
        text = literal_text(value)
        quoted: Parts = ('"', *value, '"') if text is None else (json.dumps(text, ensure_ascii=False),)
        parts.append(("\n" if parts else "", f"{name}=", *quoted))
    return joined(tuple(part for line in parts for part in line))
