"""Label selectors, and an index that finds the workloads whose pods a selector matches."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from itertools import chain

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.reader import Reader

LABEL_SELECTOR = Fields(
    "LabelSelector",
    supported=dict.fromkeys(("matchLabels", "matchExpressions"), "matched against the pod templates in the input"),
)
REQUIREMENT = Fields(
    "LabelSelectorRequirement",
    supported={"key": "the label", "operator": "In, NotIn, Exists or DoesNotExist", "values": "the label's values"},
)


@dataclass(frozen=True)
class Requirement:
    """The label must exist, with one of `values` if there are any. `is_negated` inverts that."""

    key: str
    values: frozenset[str]
    is_negated: bool = False

    def matches(self, labels: Mapping[str, str]) -> bool:
        return (self.key in labels and (not self.values or labels[self.key] in self.values)) != self.is_negated


Selector = tuple[Requirement, ...]
"""All requirements must hold, so an empty selector matches everything."""


def label_selector(parent: Reader, key: str) -> Selector:
    """Read the LabelSelector under `key`."""
    selector = parent.child(key, LABEL_SELECTOR)
    requirements = list(equality_selector(selector.text_map("matchLabels")))
    for expression in selector.children("matchExpressions", REQUIREMENT):
        expression.require("operator")
        operator = expression.choice("operator", ("In", "NotIn", "Exists", "DoesNotExist"))
        values = expression.texts("values") if operator in ("In", "NotIn") and expression.require("values") else ()
        is_negated = operator in ("NotIn", "DoesNotExist")
        requirements.append(Requirement(expression.required_text("key"), frozenset(values), is_negated))
    return tuple(requirements)


def equality_selector(labels: Mapping[str, str]) -> Selector:
    return tuple(Requirement(key, frozenset((value,))) for key, value in labels.items())


def matches(selector: Selector, labels: Mapping[str, str]) -> bool:
    return all(requirement.matches(labels) for requirement in selector)


class PodIndex:
    """The pod labels of each workload, by the workload's key under `services:`. It also indexes volumes' labels."""

    def __init__(self, labels: Mapping[str, Mapping[str, str]]) -> None:
        self._labels = labels
        self._by_label: dict[tuple[str, str], list[str]] = defaultdict(list)
        for service, pod_labels in labels.items():
            for label in pod_labels.items():
                self._by_label[label].append(service)

    def select(self, selector: Selector) -> list[str]:
        """Return the matching services, sorted."""
        return sorted(self._matching(selector))

    def matches_any(self, selector: Selector) -> bool:
        return next(self._matching(selector), None) is not None

    def _matching(self, selector: Selector) -> Iterator[str]:
        """Only the services with the selector's rarest label are examined."""
        choices = [
            [self._by_label.get((requirement.key, value), []) for value in requirement.values]
            for requirement in selector
            if requirement.values and not requirement.is_negated
        ]
        rarest = min(choices, key=lambda groups: sum(map(len, groups)), default=None)
        candidates = self._labels if rarest is None else chain.from_iterable(rarest)
        return (service for service in candidates if matches(selector, self._labels[service]))
