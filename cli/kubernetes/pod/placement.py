"""Translate node selectors, affinities and topology spread constraints into `deploy.placement`.

Constraints compare one value, and all of them must hold. A rule with alternatives is therefore refused, unless the
label has so few possible values that the others can be excluded instead.
"""

from collections.abc import Iterable, Iterator

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value
from pyswarm.cli.kubernetes.pod_interface import PodContext
from pyswarm.cli.kubernetes.reader import Reader
from pyswarm.cli.kubernetes.selectors import label_selector

HOSTNAME_LABEL = "kubernetes.io/hostname"

_OS, _ARCHITECTURE = "node.platform.os", "node.platform.arch"
_WELL_KNOWN_LABELS = {
    "kubernetes.io/os": _OS,
    "beta.kubernetes.io/os": _OS,
    "kubernetes.io/arch": _ARCHITECTURE,
    "beta.kubernetes.io/arch": _ARCHITECTURE,
    HOSTNAME_LABEL: "node.hostname",
}
_POSSIBLE_VALUES = {
    _OS: ("linux", "windows"),
    _ARCHITECTURE: ("amd64", "arm64", "arm", "386", "ppc64le", "riscv64", "s390x"),
}
_ROLE_LABELS = {
    "node-role.kubernetes.io/control-plane": "manager",
    "node-role.kubernetes.io/master": "manager",
    "node-role.kubernetes.io/worker": "worker",
}
_OPERATORS = ("In", "NotIn", "Exists", "DoesNotExist", "Gt", "Lt")
_REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
_PREFERRED = {"preferredDuringSchedulingIgnoredDuringExecution": "replicas are spread over the nodes by default"}
_LABEL_REMEDY = "Give the nodes one label (`pyswarm node update --label-add KEY=VALUE NODE`), and select that value."
_ALL_REVISIONS = "the rule applies to the tasks of all revisions"

AFFINITY = Fields(
    "Affinity",
    supported={
        "nodeAffinity": "constraints",
        "podAffinity": "`affinities`",
        "podAntiAffinity": "`max_replicas_per_node: 1` or `affinities`",
    },
)
NODE_AFFINITY = Fields("NodeAffinity", supported={_REQUIRED: "see NodeSelector"}, warned=_PREFERRED)
NODE_SELECTOR = Fields("NodeSelector", supported={"nodeSelectorTerms": "one term; alternatives are refused"})
NODE_TERM = Fields(
    "NodeSelectorTerm",
    supported={"matchExpressions": "constraints", "matchFields": "`metadata.name` is `node.hostname`"},
)
NODE_REQUIREMENT = Fields(
    "NodeSelectorRequirement",
    supported={
        "key": "`node.labels.KEY`; the well-known labels are `node.platform.os`, `node.platform.arch`, `node.hostname` "
        "and `node.role`",
        "operator": "`In` or `NotIn`; `Exists` and `DoesNotExist` only for well-known labels",
        "values": "one value for `In`, except for the operating system and architecture",
    },
)
POD_AFFINITY = Fields("PodAffinity", supported={_REQUIRED: "`service==NAME`"}, warned=_PREFERRED)
POD_ANTI_AFFINITY = Fields("PodAntiAffinity", supported={_REQUIRED: "`service!=NAME`"}, warned=_PREFERRED)
POD_TERM = Fields(
    "PodAffinityTerm",
    supported={
        "labelSelector": "the workloads in the input that it matches",
        "topologyKey": "the node, or `@node.labels.KEY`",
        "namespaces": "must include the pod's namespace",
    },
    without_effect=("namespaceSelector",),
    warned={"matchLabelKeys": _ALL_REVISIONS},
    refused={"mismatchLabelKeys": "Write the labels' values into labelSelector."},
)
SPREAD = Fields(
    "TopologySpreadConstraint",
    supported={"topologyKey": "`spread: node.labels.KEY`; replicas are spread over the nodes by default"},
    without_effect=(
        "maxSkew",
        "whenUnsatisfiable",
        "labelSelector",
        "minDomains",
        "nodeAffinityPolicy",
        "nodeTaintsPolicy",
        "matchLabelKeys",
    ),
)
POD_OS = Fields("PodOS", supported={"name": "linux or windows"})


def placement_keys(spec: Reader, context: PodContext, volume_selectors: Iterable[Reader]) -> dict[str, Value]:
    """Return `deploy.placement`. `volume_selectors` are the NodeSelectors of the volumes that the pod mounts."""
    affinity = spec.child("affinity", AFFINITY)
    selectors = (affinity.child("nodeAffinity", NODE_AFFINITY).child(_REQUIRED), *volume_selectors)
    constraints = (*_selector_constraints(spec), *(text for item in selectors for text in _node_selector(item)))
    affinities = dict.fromkeys(_pod_affinities(affinity, context))
    one_per_node = f"service!={context.service}"
    return {
        "constraints": list(dict.fromkeys(constraints)),
        "preferences": [{"spread": key} for key in _spread_keys(spec)],
        "affinities": [text for text in affinities if text != one_per_node],
        "max_replicas_per_node": 1 if one_per_node in affinities and context.kind != "DaemonSet" else None,
    }


def _selector_constraints(spec: Reader) -> Iterator[str]:
    if name := spec.text("nodeName"):
        yield f"node.hostname=={name}"
    if system := spec.child("os", POD_OS).choice("name", _POSSIBLE_VALUES[_OS]):
        yield f"{_OS}=={system}"
    selector = spec.child("nodeSelector")
    for label, value in spec.text_map("nodeSelector").items():
        if label in _ROLE_LABELS:
            yield f"node.role=={_ROLE_LABELS[label]}"
        elif value:
            yield f"{_constraint_key(label)}=={value}"
        else:
            selector.error(label, "selects an empty value, which is not supported", _LABEL_REMEDY)


def _node_selector(selector: Reader) -> tuple[str, ...]:
    selector.check(NODE_SELECTOR)
    # Charts repeat a term with the old and the new name of a label; those mean the same here.
    terms = list(dict.fromkeys(tuple(_term(term)) for term in selector.children("nodeSelectorTerms", NODE_TERM)))
    if len(terms) > 1:
        selector.error("nodeSelectorTerms", "has alternatives, which are not supported", _LABEL_REMEDY)
    return terms[0] if terms else ()


def _term(term: Reader) -> Iterator[str]:
    for requirement in term.children("matchExpressions", NODE_REQUIREMENT):
        yield from _requirement(requirement, requirement.required_text("key"))
    for requirement in term.children("matchFields", NODE_REQUIREMENT):
        if requirement.require("key") and requirement.choice("key", ("metadata.name",)):
            yield from _requirement(requirement, HOSTNAME_LABEL)


def _requirement(requirement: Reader, label: str) -> list[str]:
    operator = requirement.choice("operator", _OPERATORS) if requirement.require("operator") else ""
    key, values = _constraint_key(label), tuple(dict.fromkeys(requirement.texts("values")))
    if not operator or (operator == "Exists" and label in _WELL_KNOWN_LABELS):
        return []
    if label in _ROLE_LABELS and operator not in ("Gt", "Lt"):
        return [f"node.role{'==' if operator in ('In', 'Exists') else '!='}{_ROLE_LABELS[label]}"]
    if operator not in ("In", "NotIn"):
        requirement.error("operator", f"{operator} is not supported for {label}", _LABEL_REMEDY)
    elif not values or not all(values):
        requirement.error("values", "needs values that are not empty", _LABEL_REMEDY)
    elif operator == "NotIn":
        return [f"{key}!={value}" for value in values]
    elif len(values) == 1:
        return [f"{key}=={values[0]}"]
    elif key in _POSSIBLE_VALUES:
        return [f"{key}!={value}" for value in _POSSIBLE_VALUES[key] if value not in values]
    else:
        requirement.error("values", "has alternatives, which are not supported", _LABEL_REMEDY)
    return []


def _constraint_key(label: str) -> str:
    return _WELL_KNOWN_LABELS.get(label, f"node.labels.{label}")


def _pod_affinities(affinity: Reader, context: PodContext) -> Iterator[str]:
    for term in affinity.child("podAffinity", POD_AFFINITY).children(_REQUIRED, POD_TERM):
        services, domain = _selected_services(term, context), _topology_suffix(term)
        if len(services) == 1:
            yield f"service=={services[0]}{domain}"
        else:
            predicate = f"must match exactly one workload in the input, but matches {len(services)}"
            term.error("labelSelector", predicate, "Select the labels of one workload's pods, or remove the rule.")
    for term in affinity.child("podAntiAffinity", POD_ANTI_AFFINITY).children(_REQUIRED, POD_TERM):
        services, domain = _selected_services(term, context), _topology_suffix(term)
        if not services:
            term.ignore("labelSelector", "it matches no workload in the input")
        yield from (f"service!={service}{domain}" for service in services)


def _selected_services(term: Reader, context: PodContext) -> list[str]:
    """A term without a selector matches no pod, and one with an empty selector matches all."""
    selector, namespaces = label_selector(term, "labelSelector"), term.texts("namespaces")
    is_elsewhere = namespaces and context.namespace not in namespaces and not term.is_written("namespaceSelector")
    return context.pods.select(selector) if term.is_written("labelSelector") and not is_elsewhere else []


def _topology_suffix(term: Reader) -> str:
    label = term.required_text("topologyKey")
    return "" if label == HOSTNAME_LABEL else f"@node.labels.{label}"


def _spread_keys(spec: Reader) -> list[str]:
    labels = [item.required_text("topologyKey") for item in spec.children("topologySpreadConstraints", SPREAD)]
    if labels:
        spec.warn("topologySpreadConstraints", "is only a preference: replicas are spread, but maxSkew is not enforced")
    return [f"node.labels.{label}" for label in dict.fromkeys(labels) if label != HOSTNAME_LABEL]
