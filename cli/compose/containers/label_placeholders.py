"""Expand placeholders for a service's own labels: `{{index .Service.Labels "NAME"}}`, `{{.Service.Labels.NAME}}`.

Swarm expands them on the node. Since the file defines all labels, they are expanded here when it is parsed, and the
service is stored with their values. Other placeholders are left to the node (`common/template/placeholders.py`).
"""

import re
from collections.abc import Mapping

from pyswarm.cli.compose.document import failure
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.common.template.placeholders import placeholder_names, substitute_placeholders
from pyswarm.common.template.spec_texts import map_container_texts
from pyswarm.proto.model.spec import TaskSpec, map_containers

CHARACTERS_MAX = 64 * 1024
"""The total expansion per service: a small file could otherwise repeat a long label until memory runs out."""

_IMAGE_LABEL = "com.docker.stack.image"
"""`docker stack deploy` adds this label to every service."""

_LABEL = re.compile(r'index\s+\.Service\.Labels\s+(?:"([^"\\]*)"|`([^`]*)`)|\.Service\.Labels\.(\w+)')
_LITERAL_VALUE_REMEDY = "Write the value instead of the placeholder."


def expand_label_placeholders(
    task: TaskSpec, labels: Mapping[str, str], service: Section, warnings: Warnings
) -> TaskSpec:
    """Return `task` with `labels` in each container's environment, hostname and mounts. Raises InvalidStackFile."""
    expander = _LabelExpander({**labels, _IMAGE_LABEL: task.container_spec.image}, service)
    expanded = map_containers(task, lambda container: map_container_texts(container, expander.text))
    for name in sorted(expander.missing):
        predicate = f"has no label {name} under deploy.labels: its placeholder is left empty"
        warnings.add(service.location, service.path, predicate)
    return expanded


class _LabelExpander:
    """Expands the labels of one service, and tracks the missing ones and the total size."""

    def __init__(self, labels: Mapping[str, str], service: Section) -> None:
        self._labels = labels
        self._service = service
        self._characters = 0
        self.missing: set[str] = set()

    def text(self, text: str) -> str:
        if ".Service.Labels" not in text:
            return text
        names = placeholder_names(text)
        values = {name: self._value(match) for name in names if (match := _LABEL.fullmatch(name))}
        expanded = substitute_placeholders(text, values)
        if placeholder_names(expanded) != [name for name in names if name not in values]:
            message = f"{self._service.path}: a substituted label contains braces that would be read as a placeholder"
            raise failure(self._service.location, message, _LITERAL_VALUE_REMEDY)
        return expanded

    def _value(self, match: re.Match[str]) -> str:
        name = "".join(match.groups(""))
        if name not in self._labels:
            self.missing.add(name)
        value = self._labels.get(name, "")
        self._characters += len(value)
        if self._characters > CHARACTERS_MAX:
            message = f"{self._service.path}: the substituted labels have more than {CHARACTERS_MAX} characters"
            raise failure(self._service.location, message, "Move long values into a config.")
        return value
