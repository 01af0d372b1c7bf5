"""List the files of `configMap`, `secret`, `downwardAPI` and `projected` volumes. `volume_mounts.py` places them."""

import posixpath
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import pairwise

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.pod.downward_api import DownwardApi
from pyswarm.cli.kubernetes.pod.values import literal_text, template_text
from pyswarm.cli.kubernetes.pod_interface import KeyValues, Payload, Sources
from pyswarm.cli.kubernetes.reader import Reader, suggestion

MODE_DEFAULT = 0o644
_MODE_MAX = 0o777
_PATH_MAX = 4096
_READABLE_BY_OWNER_AND_GROUP = 0o440

_DEFAULTS = {"defaultMode": "the files' mode; 0644 by default", "defaultUser": "the files' owner"}
_KEYS = {"items": "the keys to mount; all by default", "optional": "a missing object or key gives no file"}
_FILE = {"path": "the file's path in the volume", "mode": "its mode", "user": "its owner"}
_NEEDS_API = "Only the Kubernetes API can provide it: mount a Secret instead, or remove it."

CONFIG_MAP = Fields("ConfigMapVolumeSource", supported={"name": "a ConfigMap in the input", **_KEYS, **_DEFAULTS})
SECRET = Fields("SecretVolumeSource", supported={"secretName": "a Secret in the input", **_KEYS, **_DEFAULTS})
KEY_TO_PATH = Fields("KeyToPath", supported={"key": "the key", **_FILE})
DOWNWARD_API = Fields("DownwardAPIVolumeSource", supported={"items": "a config for each file", **_DEFAULTS})
DOWNWARD_FILE = Fields(
    "DownwardAPIVolumeFile",
    supported={"fieldRef": "see ObjectFieldSelector", "resourceFieldRef": "see ResourceFieldSelector", **_FILE},
)
PROJECTED = Fields("ProjectedVolumeSource", supported={"sources": "their files, in one directory", **_DEFAULTS})
PROJECTION = Fields(
    "VolumeProjection",
    supported={"configMap": "configs", "secret": "secrets", "downwardAPI": "configs"},
    refused=dict.fromkeys(("serviceAccountToken", "clusterTrustBundle", "podCertificate"), _NEEDS_API),
)
CONFIG_MAP_PROJECTION = Fields("ConfigMapProjection", supported={"name": "a ConfigMap in the input", **_KEYS})
SECRET_PROJECTION = Fields("SecretProjection", supported={"name": "a Secret in the input", **_KEYS})
DOWNWARD_PROJECTION = Fields("DownwardAPIProjection", supported={"items": "a config for each file"})

VOLUME_KINDS = {"configMap": CONFIG_MAP, "secret": SECRET, "downwardAPI": DOWNWARD_API, "projected": PROJECTED}
_PROJECTION_KINDS = {
    "configMap": CONFIG_MAP_PROJECTION,
    "secret": SECRET_PROJECTION,
    "downwardAPI": DOWNWARD_PROJECTION,
}

_Item = tuple[str, Callable[[], Payload], Reader | None]
"""A file's path, the function that declares its content, and its entry under `items` if it has one."""


@dataclass(frozen=True)
class ProjectedFile:
    """`declare` adds the content to the stack file. It is called only for files that a container sees."""

    declare: Callable[[], Payload]
    mode: int
    uid: int
    gid: int


class Projections:
    """Reads the file-based volumes of one pod."""

    def __init__(self, sources: Sources, downward_api: DownwardApi, *, fs_group: int | None) -> None:
        self._sources = sources
        self._downward_api = downward_api
        self._fs_group = fs_group
        self.objects: set[str] = set()
        """The ConfigMaps and Secrets that have been read, as KIND/NAME."""

    def files(self, volume: Reader, kind: str) -> dict[str, ProjectedFile]:
        """Return the files by their relative paths; `kind` is in VOLUME_KINDS. A later file replaces an earlier one."""
        source = volume.child(kind, VOLUME_KINDS[kind])
        default_mode, default_uid = _mode(source, "defaultMode", MODE_DEFAULT), source.integer("defaultUser")
        files = {}
        for path, declare, item in self._volume_items(volume.text("name"), kind, source):
            mode = default_mode if item is None else _mode(item, "mode", default_mode)
            uid = default_uid if item is None else item.integer("user", default_uid)
            if self._fs_group is not None:
                mode |= _READABLE_BY_OWNER_AND_GROUP
            files[path] = ProjectedFile(declare, mode, uid, self._fs_group or 0)
        # In this order, a path is directly followed by its descendants.
        for outer, inner in pairwise(sorted(f"{path}/" for path in files)):
            if inner.startswith(outer):
                source.error("", f"uses {outer[:-1]} both as a file and as a directory", "Change one of the paths.")
        return files

    def _volume_items(self, volume: str, kind: str, source: Reader) -> Iterator[_Item]:
        if kind != "projected":
            yield from self._items(volume, kind, source, name_field="secretName" if kind == "secret" else "name")
            return
        for projection in source.children("sources", PROJECTION):
            is_supported = projection and not any(map(projection.has, PROJECTION.refused))
            if is_supported and (source_kind := projection.one_of(tuple(_PROJECTION_KINDS))):
                projected = projection.child(source_kind, _PROJECTION_KINDS[source_kind])
                yield from self._items(volume, source_kind, projected, name_field="name")

    def _items(self, volume: str, kind: str, source: Reader, *, name_field: str) -> Iterator[_Item]:
        if kind == "downwardAPI":
            yield from self._downward_items(volume, source)
            return
        look_up = self._sources.secret if kind == "secret" else self._sources.config_map
        if (owner := look_up(source, name_field, optional=source.flag("optional"))) is not None:
            self.objects.add(f"{owner.kind}/{owner.name}")
            yield from self._key_items(owner, source)

    def _key_items(self, owner: KeyValues, source: Reader) -> Iterator[_Item]:
        items = source.children("items", KEY_TO_PATH)
        if not items:
            yield from ((key, partial(self._sources.payload, owner, key), None) for key in owner.data)
        for item in items:
            key, path = item.required_text("key"), _path(item)
            if key in owner.data and path:
                yield path, partial(self._sources.payload, owner, key), item
            elif key and path and not source.flag("optional"):
                predicate = f'names "{key}", which is not in {owner.kind}/{owner.name}'
                item.error("key", predicate, suggestion(key, owner.data))

    def _downward_items(self, volume: str, source: Reader) -> Iterator[_Item]:
        for item in source.children("items", DOWNWARD_FILE):
            kind, path = item.one_of(("fieldRef", "resourceFieldRef")), _path(item)
            if not kind or not path:
                continue
            api = self._downward_api
            parts = api.field(item, is_file=True) if kind == "fieldRef" else api.resource(item, "")
            if parts is not None:
                text = literal_text(parts)
                content = template_text(parts) if text is None else text
                name = f"{volume}.{path}"
                yield path, partial(self._sources.inline_config, name, content, item, is_template=text is None), item


def relative_path(reader: Reader, key: str, text: str) -> str | None:
    """Return the normal form of a path inside a volume, "" for its root, or None after an error."""
    if text.startswith("/") or ".." in text.split("/"):
        reader.error(key, "must be a relative path inside the volume", "Write it without a leading / and without `..`.")
        return None
    if len(text) > _PATH_MAX:
        reader.error(key, f"is longer than {_PATH_MAX} characters", "Shorten it.")
        return None
    path = posixpath.normpath(text)
    return "" if path == "." else path


def _path(item: Reader) -> str | None:
    text = item.required_text("path")
    path = relative_path(item, "path", text)
    if text and path == "":
        item.error("path", "names the volume itself", "Write the name of a file.")
    return path


def _mode(reader: Reader, key: str, default: int) -> int:
    mode = reader.integer(key, default)
    if mode > _MODE_MAX:
        reader.type_error(key, "a mode from 0 to 0777", "Write octal with a leading 0 (0644), or decimal (420).")
    return mode & _MODE_MAX
