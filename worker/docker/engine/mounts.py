"""Translate mounts into the Engine's `HostConfig`, and back from its inspection of a container (pure)."""

from collections.abc import Iterable
from typing import Any

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.docker_api.mount_options import TYPES, read_mount
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.spec import is_named_pipe
from pyswarm.proto.v1 import types_pb2


def mounts_json(mounts: Iterable[types_pb2.Mount], *, is_windows: bool) -> dict[str, Any]:
    """Return the `Mounts`, `Binds` and `Tmpfs` fields.

    In API 1.41, only `Binds` can create a missing source, and only `Tmpfs` accepts tmpfs options.
    """
    specs, binds, tmpfs = [], [], {}
    for mount in mounts:
        if mount.type == types_pb2.TMPFS:
            size = [f"size={mount.tmpfs_size_bytes}"] if mount.tmpfs_size_bytes else []
            tmpfs[mount.target] = ",".join([*(["ro"] if mount.read_only else []), *size, *mount.tmpfs_options])
        elif mount.type == types_pb2.VOLUME:
            specs.append(_mount("volume", mount, VolumeOptions=_volume_options(mount)))
        elif is_windows and is_named_pipe(mount.source):
            specs.append(_mount("npipe", mount))
        elif mount.create_source:
            binds.append(_bind_text(mount, is_windows=is_windows))
        else:
            options = _without_empty(Propagation=_propagation(mount), NonRecursive=mount.non_recursive)
            specs.append(_mount("bind", mount, BindOptions=options))
    return {"Mounts": specs, "Binds": binds, "Tmpfs": tmpfs}


def inspected_mounts(inspection: JsonObject) -> list[types_pb2.Mount]:
    """Return the bind mounts and volumes that a container was created with."""
    mounts = {
        spec.text("Target"): to_message(read_mount(TYPES[spec.text("Type")], spec), types_pb2.Mount)
        for spec in inspection.inner("HostConfig").each("Mounts")
        if spec.text("Type") in TYPES
    }
    # The inspection's top-level `Mounts` includes the entries of `Binds` in parsed form.
    if inspection.inner("HostConfig").texts("Binds"):
        for spec in inspection.each("Mounts"):
            if spec.text("Type") == "bind" and (target := spec.text("Destination")) not in mounts:
                mounts[target] = types_pb2.Mount(
                    type=types_pb2.BIND, source=spec.text("Source"), target=target, read_only=not spec.flag("RW")
                )
    return list(mounts.values())


def _mount(kind: str, mount: types_pb2.Mount, **options: dict[str, object]) -> dict[str, object]:
    return _without_empty(Type=kind, Source=mount.source, Target=mount.target, ReadOnly=mount.read_only, **options)


def _volume_options(mount: types_pb2.Mount) -> dict[str, object]:
    driver = _without_empty(Name=mount.volume.driver, Options=dict(mount.volume.options))
    return _without_empty(NoCopy=mount.no_copy, Labels=dict(mount.volume.labels), DriverConfig=driver)


def _bind_text(mount: types_pb2.Mount, *, is_windows: bool) -> str:
    if mount.non_recursive or (not is_windows and ":" in mount.source + mount.target):
        raise FailedPrecondition(
            f"Docker Engine cannot create the source of the bind mount at {mount.target}: "
            f"{'it is not recursive' if mount.non_recursive else 'a path has a colon'}",
            remedy=f"Create {mount.source} on the node, and mount it with `--mount type=bind`.",
        )
    mode = ",".join(filter(None, ("ro" if mount.read_only else "rw", _propagation(mount))))
    return f"{mount.source}:{mount.target}:{mode}"


def _propagation(mount: types_pb2.Mount) -> str:
    return mount.propagation or ("rslave" if mount.rslave else "")


def _without_empty(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value}
