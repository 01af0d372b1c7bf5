"""Validate a container spec (pure). The entry point is specs.py."""

import re
from collections.abc import Iterator

from pyswarm.common.problems import ReferenceProblem, negative_problems, problems_from
from pyswarm.common.rules.node_support.windows import is_drive_path, is_windows_path
from pyswarm.common.specs.metadata_access import metadata_label_problems
from pyswarm.common.specs.storage.backup_labels import backup_label_problems, default_label_problems
from pyswarm.common.specs.storage.cluster_volumes import cluster_mount_problems, is_cluster_mount
from pyswarm.common.specs.storage.mount_target import is_reserved_target
from pyswarm.common.specs.storage.mount_text import PROPAGATIONS, is_tmpfs_option
from pyswarm.common.specs.storage.restore_points import point_label_problems
from pyswarm.common.specs.storage.volume_options import is_node_local_volume, volume_problems
from pyswarm.common.template.placeholders import has_placeholder, placeholder_problems
from pyswarm.common.validation.confinement import confinement_problems
from pyswarm.common.validation.health import health_problems
from pyswarm.common.validation.host_settings import host_settings_problems
from pyswarm.common.validation.secrets_configs import reference_problems, variable_problems
from pyswarm.common.validation.windows import normal_windows_path, windows_mount_problems, windows_problems
from pyswarm.common.values.capability_names import CAPABILITIES
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.common.values.signals import is_signal
from pyswarm.common.values.volume_name import is_volume_name
from pyswarm.proto.errors import Problem
from pyswarm.proto.model.confinement import AUTO, LAYER_LIMIT_MAX_BYTES, LAYER_LIMIT_MIN_BYTES, OF_THE_NODE
from pyswarm.proto.model.spec import ContainerSpec, Mount, VolumeSpec, image_of_mount
from pyswarm.proto.model.states import MountType

_HOSTNAME = re.compile(r"(?=.{1,253}$)\w(?:[\w-]{0,61}\w)?(?:\.\w[\w-]{0,62}+)*", re.ASCII)
"""Unlike RFC 1123, Docker allows underscores."""


def container_problems(spec: ContainerSpec) -> Iterator[Problem]:
    """Yield what is wrong with `spec`. Its tuning is validated together with its limits, in `tuning_problems`."""
    if spec.image:
        yield from problems_from(parse_reference, spec.image)
    else:
        yield ReferenceProblem("the image is missing", "Name the image to run, as in registry:5000/name:tag.")
    yield from metadata_label_problems(spec.labels)
    for variable in spec.env:
        # A name without a value unsets the image's variable, as in Docker.
        if not variable.partition("=")[0]:
            yield Problem(f"environment entry {variable[:80]!r} has no name", "Write NAME=value.")
    for text in (*spec.command, *spec.args, *spec.env, spec.dir, spec.user):
        if "\0" in text:
            yield Problem(f"{text[:80]!r} contains a NUL character", "Remove the NUL character.")
    if spec.dir and not spec.dir.startswith("/") and not is_drive_path(spec.dir):
        yield Problem(f"working directory {spec.dir!r} is relative", "Use an absolute path as the working directory.")
    yield from _placeholder_problems(spec)
    if spec.hostname and not has_placeholder(spec.hostname) and not _HOSTNAME.fullmatch(spec.hostname):
        yield Problem(
            f"invalid hostname {spec.hostname!r}", "Use letters, digits, `-` and `_`, with dots between names."
        )
    if spec.stop_signal and not is_signal(spec.stop_signal):
        yield Problem(
            f"stop signal {spec.stop_signal!r} is unknown", "Name a signal (SIGTERM) or give its number (15)."
        )
    yield from negative_problems("stop grace period", spec.stop_grace_period_seconds)
    for capability in (*spec.capability_add, *spec.capability_drop):
        if capability.upper().removeprefix("CAP_") not in CAPABILITIES | {"ALL"}:
            yield Problem(f"capability {capability!r} is unknown", "See capabilities(7) for the names, or use ALL.")
    for key in spec.labels:
        if not key:
            yield Problem("a container label has no name", "Name every label.")
    if spec.domainname and not _HOSTNAME.fullmatch(spec.domainname):
        yield Problem(f"invalid domain name {spec.domainname!r}", "Use at most 253 letters, digits, `-`, `_` and dots.")
    if spec.user_namespace not in ("", AUTO, OF_THE_NODE):
        yield Problem(f"invalid userns mode: {spec.user_namespace[:80]}", f"Use {AUTO} or {OF_THE_NODE}.")
    if spec.layer_limit_bytes and not LAYER_LIMIT_MIN_BYTES <= spec.layer_limit_bytes <= LAYER_LIMIT_MAX_BYTES:
        yield Problem(
            f"the writable layer's size limit of {spec.layer_limit_bytes} bytes is out of range",
            "Give 16 MiB to 8 TiB, with a unit, as in 1G.",
        )
    if spec.confinement is not None:
        yield from confinement_problems(spec.confinement)
        if spec.hostname and spec.confinement.uts_namespace == OF_THE_NODE:
            yield Problem(
                "conflicting options: hostname and the UTS mode", "Remove the hostname: the container uses the node's."
            )
    yield from _mount_problems(spec.mounts, is_privileged=bool(spec.confinement and spec.confinement.privileged))
    yield from windows_problems(spec)
    yield from health_problems(spec)
    yield from host_settings_problems(spec)
    for secret in spec.secrets:
        yield from reference_problems(secret)
    yield from variable_problems(spec)
    for config in spec.configs:
        yield from reference_problems(config)


def _placeholder_problems(spec: ContainerSpec) -> Iterator[Problem]:
    for variable in spec.env:
        yield from placeholder_problems(f"environment entry {variable.partition('=')[0]}", variable)
    yield from placeholder_problems("the hostname", spec.hostname)
    for mount in spec.mounts:
        for text in (mount.source, mount.target, mount.subpath):
            yield from placeholder_problems(f"the mount at {mount.target}", text, needs_full_names=True)


def _mount_problems(mounts: tuple[Mount, ...], *, is_privileged: bool) -> Iterator[Problem]:
    targets: set[str] = set()
    for mount in mounts:
        is_windows = is_windows_path(mount.target)
        target = normal_windows_path(mount.target) if is_windows else mount.target.rstrip("/") or "/"
        if is_windows and target not in targets:
            yield from windows_mount_problems(mount)
        elif not is_windows and (not mount.target.startswith("/") or ".." in mount.target.split("/")):
            yield Problem(
                f"mount target {mount.target!r} is not absolute", "Use an absolute path inside the container."
            )
        elif target == "/":
            yield Problem("a mount cannot replace the container's root", "Use a target other than /.")
        elif is_reserved_target(
            target, is_bind=mount.type is MountType.BIND, source=mount.source, is_privileged=is_privileged
        ):
            yield Problem(f"a mount may not have the target {target}", "Mount it elsewhere, for example under /host.")
        elif target in targets:
            yield Problem(f"{target} is the target of two mounts", "Mount each path once.")
        targets.add(target)
        if mount.type is MountType.UNSET:
            yield Problem(f"the mount at {target} has no type", "Mount types are bind, volume, tmpfs and task.")
        if mount.type is MountType.BIND and not is_windows and not mount.source.startswith("/"):
            yield Problem(
                f"the bind mount at {target} has an invalid source {mount.source!r}",
                "Use an absolute path on the node.",
            )
        is_named = mount.type is MountType.VOLUME and mount.source and not has_placeholder(mount.source)
        if is_named and not is_volume_name(mount.source):
            yield Problem(
                f"the volume at {target} has an invalid name {mount.source!r}",
                "Use at least two letters, digits, `_`, `.` or `-`. For a host directory, use type=bind.",
            )
        if mount.volume is not None:
            yield from _volume_problems(mount, mount.volume)
        if mount.type is MountType.TMPFS and mount.source:
            yield Problem(f"the tmpfs at {target} has a source", "Remove the source: a tmpfs starts empty.")
        yield from negative_problems(f"tmpfs size at {target}", mount.tmpfs_size_bytes)
        yield from _option_problems(mount)
        yield from _image_problems(mount)


def _option_problems(mount: Mount) -> Iterator[Problem]:
    for kind, has_options in (
        (MountType.BIND, mount.propagation or mount.non_recursive or mount.create_source),
        (MountType.VOLUME, mount.subpath and mount.type not in (MountType.TASK, MountType.IMAGE)),
        (MountType.TASK, mount.in_memory),
        (MountType.TMPFS, mount.tmpfs_options),
    ):
        if has_options and mount.type is not kind:
            name = kind.name.lower()
            yield Problem(f"the mount at {mount.target} has options of a {name} mount", f"Use type={name}.")
    if mount.create_subpath and not mount.subpath:
        yield Problem(
            f"the mount at {mount.target} has create_subpath but no subpath", "Add a subpath, or remove create_subpath."
        )
    if mount.exclusive and not mount.source:
        yield Problem(
            f"the mount at {mount.target} cannot be exclusive: no other task can mount it",
            "Name a volume or a host path as its source, or remove exclusive.",
        )
    if mount.exclusive and mount.read_only:
        yield Problem(
            f"the mount at {mount.target} is both read-only and exclusive",
            "Remove exclusive: it only limits tasks that write, and read-only mounts never wait.",
        )
    if mount.propagation and mount.propagation not in PROPAGATIONS:
        yield Problem(f"invalid propagation mode: {mount.propagation}", f"Use {', '.join(PROPAGATIONS)}.")
    if mount.subpath.startswith("/") or ".." in mount.subpath.split("/") or "\0" in mount.subpath:
        yield Problem(
            "subpath must be a relative path within the volume", "Write it without a leading / and without `..`."
        )
    for option in mount.tmpfs_options:
        if not is_tmpfs_option(option):
            yield Problem(f'invalid tmpfs option "{option}"', "Use mode=, uid=, gid=, nr_inodes=, exec or suid.")


def _image_problems(mount: Mount) -> Iterator[Problem]:
    if image := image_of_mount(mount):
        yield from problems_from(parse_reference, image)
    if mount.type is MountType.IMAGE:
        if not mount.source:
            yield Problem(f"the image mount at {mount.target} has no source", "Name an image as its source.")
        if mount.writable and mount.read_only:
            yield Problem(f"the image mount at {mount.target} is both read-only and writable", "Remove one of the two.")
        if mount.exclusive or mount.create_subpath:
            yield Problem(
                f"the image mount at {mount.target} has options of a volume mount",
                "Remove exclusive and create_subpath.",
            )
    elif mount.writable:
        yield Problem(f"the mount at {mount.target} has options of an image mount", "Use type=image.")
    if mount.merge_image:
        yield from problems_from(parse_reference, mount.merge_image)
    if mount.merge_image and not (is_node_local_volume(mount) and "@" in mount.merge_image):
        yield Problem(
            f"no image can be merged into the mount at {mount.target}",
            "Use an image with a digest, and a named volume of the driver local without driver options.",
        )
    if mount.seed_image and not is_node_local_volume(mount):
        yield Problem(
            f"the mount at {mount.target} cannot be seeded from an image",
            "Remove the seed, or use a named volume of the driver local without driver options.",
        )


def _volume_problems(mount: Mount, volume: VolumeSpec) -> Iterator[Problem]:
    if mount.type is not MountType.VOLUME:
        yield Problem(f"the mount at {mount.target} has volume options but is not a volume", "Use type=volume.")
    elif volume.options and not mount.source:
        yield Problem(f"the volume at {mount.target} has options but no name", "Name it: source=NAME.")
    if is_cluster_mount(mount):
        problems = [*cluster_mount_problems(mount)]
    else:
        problems = [*volume_problems(volume.driver, volume.options), *backup_label_problems(mount)]
    for message, remedy in (*problems, *default_label_problems(volume.labels), *point_label_problems(volume.labels)):
        yield Problem(f"the volume at {mount.target}: {message}", remedy)
    for text in (*volume.options.values(), *volume.labels.values()):
        yield from placeholder_problems(f"the volume at {mount.target}", text, needs_full_names=True)
