"""Put the lines of a plan or a diff into words: short names of fields, units, and no digests (pure).

The lines are those of common/specs/differences.py. One that has no rule here is shown as it is, without its digests.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from itertools import groupby
from typing import Final

from pyswarm.cli.dashboard.pages import figures
from pyswarm.common.specs.compose_labels import CONFIG_HASH_LABEL
from pyswarm.common.specs.storage.image_mounts import SEED_DIGEST_LABEL

_DIGEST: Final = re.compile(r"@?(?:sha256:)?\b[0-9a-f]{64}\b")
_CONTAINERS: Final = re.compile(r"\b(?:task_template|container_spec)\.")
_DIFFERENCE: Final = re.compile(r" *(?:[a-z_]+|[a-z_]+\.[\w.-]+): ")
_ENTRY: Final = re.compile(r"(?P<key>\S+) changed: (?P<rest>.*)")
_NAMES: Final = {
    "env": "variable",
    "labels": "label",
    "mounts": "mount",
    "secrets": "secret",
    "configs": "config",
    "mode.replicated.replicas": "replicas",
    "endpoint_spec.ports": "ports",
    "endpoint_spec.routes": "route",
    "resources.limits.nano_cpus": "CPU limit",
    "resources.limits.memory_bytes": "memory limit",
    "resources.reservations.nano_cpus": "reserved CPU",
    "resources.reservations.memory_bytes": "reserved memory",
}
_UNITS: Final[Mapping[str, Callable[[int], str]]] = {
    "nano_cpus": lambda value: figures.core_count(value / 1e9),
    "_bytes": figures.memory,
}


def plan_in_words(lines: Iterable[str]) -> list[str]:
    """Return the lines of a plan, with each run of differences in words."""
    worded: list[str] = []
    for is_difference, group in groupby(lines, key=lambda line: bool(_DIFFERENCE.match(line))):
        run = list(group)
        indent = run[0].removesuffix(run[0].lstrip())
        worded += [indent + text for text in in_words(map(str.lstrip, run))] if is_difference else run
    return worded


def in_words(differences: Iterable[str]) -> list[str]:
    """Return the differences of one service. The checksum of its Compose settings counts only if nothing else does."""
    lines = list(differences)
    telling = [line for line in lines if CONFIG_HASH_LABEL not in line]
    if lines and not telling:
        return ["its settings in the Compose file changed"]
    return list(dict.fromkeys(map(_line_in_words, telling)))


def _line_in_words(line: str) -> str:
    path, _, change = line.partition(": ")
    path = _CONTAINERS.sub("", path)
    if path == "force_update":
        return "its tasks are replaced"

    entry = _ENTRY.fullmatch(change)
    old, arrow, new = (entry["rest"] if entry else change).partition(" -> ")
    is_other_content = bool(_DIGEST.search(old) and _DIGEST.search(new))
    if path == "mounts" and entry and (is_other_content or SEED_DIGEST_LABEL in change):
        return f"the files at {entry['key']} changed"

    name = _NAMES.get(path) or path.replace("_", " ")
    old, new = (_value_in_words(path, _DIGEST.sub("", value)) for value in (old, new))
    if not arrow:
        return _DIGEST.sub("", f"{name} {change}" if path in _NAMES or change == "changed" else f"{name}: {change}")
    subject = f"{name} {entry['key']}" if entry else name
    if old != new:
        return f"{subject}: {old or 'none'} → {new or 'none'}"
    return f"{subject}: another build of {new}" if name.endswith("image") and new else f"{subject} changed"


def _value_in_words(path: str, value: str) -> str:
    unit = next((unit for suffix, unit in _UNITS.items() if path.endswith(suffix)), None)
    if unit is None or not (value.isascii() and value.isdigit()):
        return value
    return unit(int(value)) if int(value) else "none"
