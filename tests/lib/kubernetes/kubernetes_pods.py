"""Translate one pod template all the way to a validated service spec, for tests of `cli/kubernetes/pod/`."""

import textwrap
from collections.abc import Mapping
from dataclasses import dataclass

import pytest

from pyswarm.cli.compose import parse_tree
from pyswarm.cli.compose.loader import parse_documents
from pyswarm.cli.kubernetes import Options, translate
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ContainerSpec, TaskSpec

_WORKLOAD = """\
apiVersion: {api}
kind: {kind}
metadata: {{name: web}}
spec:
  {own}
  template:
    metadata: {{labels: {{app: web}}, annotations: {annotations}}}
    spec:
"""
_SELECTOR = "selector: {matchLabels: {app: web}}"
_OWN_FIELDS = {"StatefulSet": f"{_SELECTOR}\n  serviceName: peers", "Job": "backoffLimit: 1"}


@dataclass(frozen=True)
class Translated:
    """`payloads` has the content of each config and secret by its name in the cluster."""

    task: TaskSpec
    payloads: Mapping[str, bytes | None]
    templates: frozenset[str]
    warnings: str

    @property
    def main(self) -> ContainerSpec:
        return self.task.container_spec


def translated(pod: str, *others: str, kind: str = "Deployment", annotations: str = "{}") -> Translated:
    """Translate the workload `web` of the stack `s`, whose PodSpec is the YAML `pod`, with other objects."""
    api = "batch/v1" if kind == "Job" else "apps/v1"
    head = _WORKLOAD.format(api=api, kind=kind, own=_OWN_FIELDS.get(kind, _SELECTOR), annotations=annotations)
    text = "\n---\n".join((head + textwrap.indent(textwrap.dedent(pod).strip(), " " * 6), *others))
    translation = translate(parse_documents(text, "app.yaml", []), Options(stack="s"))
    stack = parse_tree(translation.tree, stack="s")
    (service,) = (each for each in stack.services if each.name == "s_web")
    validate_service_spec(service)
    payloads = (*stack.configs, *stack.secrets)
    return Translated(
        task=service.task_template,
        payloads={each.name: each.content for each in payloads},
        templates=frozenset(each.name for each in payloads if each.template_driver),
        warnings="\n".join((*translation.warnings, *stack.warnings)),
    )


def refusal(pod: str, *others: str, kind: str = "Deployment") -> str:
    """Return the message and the remedy with which the pod is refused."""
    with pytest.raises(InvalidStackFile) as raised:
        translated(pod, *others, kind=kind)
    return f"{raised.value.message}\n{raised.value.remedy}"


def pod_with(container: str = "", pod: str = "") -> str:
    """Return a PodSpec with one container, given further fields of each in YAML's flow style."""
    return f"{{containers: [{{name: app, image: 'registry.test/app:1', {container}}}], {pod}}}"


def config_map(name: str, data: str, *, binary: str = "{}") -> str:
    return f"{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}, data: {data}, binaryData: {binary}}}"


def secret(name: str, data: str) -> str:
    return f"{{apiVersion: v1, kind: Secret, metadata: {{name: {name}}}, stringData: {data}}}"
