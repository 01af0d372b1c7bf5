"""Parse the top-level `volumes:`: each volume's name on the nodes, and its spec.

Without options, a volume is a local directory. Unless the file says so, the managers decide whether it has one copy.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from pyswarm.cli.compose.document import Scalar, Table, failure, located
from pyswarm.cli.compose.external import is_external, name_in_cluster
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.known_keys import VOLUME
from pyswarm.cli.compose.reader import Section
from pyswarm.common.problems import raise_if_any
from pyswarm.common.specs.storage.cluster_volumes import CLUSTER, cluster_option_problems
from pyswarm.common.specs.storage.single_node_labels import label_for
from pyswarm.common.specs.storage.volume_options import EXISTING_VOLUME, LOCAL, volume_problems
from pyswarm.common.template.placeholders import has_placeholder
from pyswarm.common.values.volume_name import check_volume_name
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import VolumeSpec

EXCLUSIVE_KEY = "x-exclusive"
"""Makes a mount, or all writable mounts of a volume, exclusive. Docker ignores keys that begin with `x-`."""

SINGLE_NODE_KEY = "x-single-node"
"""Keeps the tasks that have a mount, or any mount of a volume, on the node with the volume's only copy.

With `false`, each node has a copy of its own.
"""


class DeclaredVolume(NamedTuple):
    """`name` is the volume's name on the nodes."""

    name: str = ""
    spec: VolumeSpec | None = None
    is_exclusive: bool = False
    is_single_node: bool | None = None


Volumes = Mapping[str, DeclaredVolume]
"""The declared volumes, by their keys in the file."""


def volumes_of(top: Section, *, stack: str, warnings: Warnings) -> Volumes:
    """Return the top-level volume definitions. Raises InvalidStackFile."""
    section = top.section("volumes")
    return {key: _volume(section, key, stack, warnings) for key in section.table.entries}


def per_node_labels(containers: Iterable[Section], volumes: Volumes) -> dict[str, str]:
    """Return the service labels that stand for `x-single-node: false` at these containers' mounts or their volumes."""
    labels = {}
    for container in containers:
        for node in container.items("volumes"):
            mount = Section(
                node if isinstance(node, Table) else Table({}, {}, node.location), container.name("volumes")
            )
            volume = volumes.get(node.text.partition(":")[0] if isinstance(node, Scalar) else mount.text("source"))
            if volume is None or has_placeholder(volume.name):
                continue
            choices = {volume.is_single_node, _single_node(mount), _single_node(mount.section("volume"))}
            if choices - {None} == {False}:
                labels[label_for(volume.name)] = "false"
    return labels


def _single_node(section: Section) -> bool | None:
    return None if section.get(SINGLE_NODE_KEY) is None else section.flag(SINGLE_NODE_KEY)


def _volume(section: Section, key: str, stack: str, warnings: Warnings) -> DeclaredVolume:
    entry = section.checked_section(key, VOLUME, warnings)
    name = name_in_cluster(entry, key=key, stack=stack)
    if not has_placeholder(name):  # otherwise it is validated with the service
        with located(section.table.keys[key], entry.path):
            check_volume_name(name)
    if is_external(entry):
        _check_external(entry, warnings)
        spec = EXISTING_VOLUME if entry.text("driver") == CLUSTER else None
    elif (spec := _volume_spec(entry)) == VolumeSpec():
        spec = None
    return DeclaredVolume(name, spec, entry.flag(EXCLUSIVE_KEY), _single_node(entry))


def _check_external(entry: Section, warnings: Warnings) -> None:
    """An external volume was created by hand, so the file cannot define its options."""
    keys = entry.table.keys
    if entry.get("driver_opts") is not None:
        remedy = "Remove it, or remove external so that the nodes create the volume."
        raise failure(keys["driver_opts"], f"{entry.name('driver_opts')} contradicts external", remedy)
    if entry.get("labels") is not None:
        entry.ignore("labels", "an external volume keeps its own labels", warnings)


def _volume_spec(entry: Section) -> VolumeSpec:
    options, labels = (entry.text_map(key) for key in ("driver_opts", "labels"))
    driver = entry.text("driver")
    try:
        problems = cluster_option_problems(options) if driver == CLUSTER else volume_problems(driver, options)
        raise_if_any(entry.path, problems)
    except InvalidArgument as error:
        location = next(entry.table.keys[key] for key in ("driver_opts", "driver") if key in entry.table.keys)
        raise failure(location, error.message, error.remedy) from error
    return VolumeSpec("" if driver == LOCAL else driver, options, labels)
