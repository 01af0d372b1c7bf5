"""Validate a config.json, naming the field in each error. No I/O.

Types and required fields have already been checked by decoding. Problems that only the kernel or the disk can detect
are reported when the start program runs; those errors also name the field. `validate_linux.py` validates the `linux`
object.
"""

from collections.abc import Iterable
from typing import NoReturn

import msgspec

from pyswarm.agent_runtime.bundle.constants import IO_CLASSES, SCHEDULER_FLAGS, SCHEDULER_POLICIES
from pyswarm.agent_runtime.bundle.mount_options import parse
from pyswarm.agent_runtime.bundle.runtime_spec import Capabilities, Process, Spec
from pyswarm.agent_runtime.kernel import capabilities
from pyswarm.agent_runtime.kernel.numbers import RLIMIT_NUMBERS
from pyswarm.proto.errors import InvalidArgument

LARGEST_ID = 2**32 - 2
"""(uid_t) -1 means "do not change"."""
_U64, _I32 = 2**64 - 1, 2**31 - 1
_MAX_NAME_BYTES = 64
_MAX_TEXT_BYTES = 131_071
"""The longest argument or variable that execve accepts."""


class InvalidConfig(InvalidArgument):
    """An invalid config.json; `field` names the offending field."""

    code = "invalid-config"
    remedy = "Correct the bundle's config.json: `pyswarm-oci spec` writes one that works."

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"config.json: {field}: {problem}")
        self.field = field


def reject(field: str, problem: str) -> NoReturn:
    raise InvalidConfig(field, problem)


def validate(spec: Spec) -> None:
    """Raise InvalidConfig for the first invalid field outside `linux`."""
    major = spec.oci_version.split(".")[0]
    if major != "1":
        reject("ociVersion", f"{spec.oci_version!r} is not a 1.x version of the specification")
    validate_process(spec.process)
    text("root.path", spec.root.path, empty=False)
    kinds = {namespace.type for namespace in spec.linux.namespaces}
    for field, name in (("hostname", spec.hostname), ("domainname", spec.domainname)):
        text(field, name)
        if len(name.encode()) > _MAX_NAME_BYTES:
            reject(field, f"is longer than {_MAX_NAME_BYTES} bytes")
        if name and "uts" not in kinds:
            reject(field, "cannot be set without a private uts namespace")
    _validate_mounts(spec)
    _validate_hooks(spec)


def validate_process(process: Process, *, at: str = "process") -> None:
    """Raise InvalidConfig for a process that could never be executed."""
    if not process.args or not process.args[0]:
        reject(f"{at}.args", "names no program")
    for index, word in enumerate(process.args):
        text(f"{at}.args[{index}]", word)
    for index, line in enumerate(process.env):
        text(f"{at}.env[{index}]", line)
    absolute(f"{at}.cwd", process.cwd)
    user = process.user
    for field, value in (("uid", user.uid), ("gid", user.gid), *_indexed("additionalGids", user.additional_gids)):
        number(f"{at}.user.{field}", value, 0, LARGEST_ID)
    number(f"{at}.user.umask", user.umask, 0, 0o777)
    _validate_rlimits(process, at)
    if process.oom_score_adj is not None:
        number(f"{at}.oomScoreAdj", process.oom_score_adj, -1000, 1000)
    if process.console_size is not None:
        number(f"{at}.consoleSize.height", process.console_size.height, 0, 65535)
        number(f"{at}.consoleSize.width", process.console_size.width, 0, 65535)
    _validate_priorities(process, at)
    text(f"{at}.apparmorProfile", process.apparmor_profile)
    # Ignoring it would silently run the container with less protection than requested.
    if process.selinux_label:
        reject(f"{at}.selinuxLabel", "is not supported: remove it")


def grantable(sets: Capabilities, available: frozenset[str]) -> tuple[Capabilities, list[str]]:
    """Return the sets without unknown or unavailable capabilities, and a warning for each of those.

    The specification requires a warning, not an error. An ambient capability must be permitted and inheritable.
    """
    names = ("bounding", "effective", "permitted", "inheritable", "ambient")
    requested = {name: getattr(sets, name) for name in names}
    missing = sorted({cap for values in requested.values() for cap in values} - (available & set(capabilities.NAMES)))
    granted = {name: tuple(cap for cap in values if cap not in missing) for name, values in requested.items()}
    raisable = set(granted["permitted"]) & set(granted["inheritable"])
    granted["ambient"] = tuple(cap for cap in granted["ambient"] if cap in raisable)
    granted["effective"] = tuple(cap for cap in granted["effective"] if cap in granted["permitted"])
    return Capabilities(**granted), [f"the capability {cap} cannot be granted here and is ignored" for cap in missing]


def _validate_rlimits(process: Process, prefix: str) -> None:
    types: set[str] = set()
    for index, limit in enumerate(process.rlimits):
        field = f"{prefix}.rlimits[{index}]"
        if limit.type not in RLIMIT_NUMBERS:
            reject(f"{field}.type", f"unknown rlimit {limit.type!r}")
        if limit.type in types:
            reject(f"{field}.type", f"{limit.type} is given twice")
        types.add(limit.type)
        number(f"{field}.soft", limit.soft, 0, _U64)
        number(f"{field}.hard", limit.hard, 0, _U64)
        if limit.soft > limit.hard:
            reject(f"{field}.soft", "is above the hard limit")


def _validate_priorities(process: Process, prefix: str) -> None:
    if process.io_priority is not None:
        one_of(f"{prefix}.ioPriority.class", process.io_priority.level, IO_CLASSES)
        number(f"{prefix}.ioPriority.priority", process.io_priority.priority, 0, 7)
    scheduler = process.scheduler
    if scheduler is not None:
        one_of(f"{prefix}.scheduler.policy", scheduler.policy, SCHEDULER_POLICIES)
        for index, flag in enumerate(scheduler.flags):
            one_of(f"{prefix}.scheduler.flags[{index}]", flag, SCHEDULER_FLAGS)
        number(f"{prefix}.scheduler.nice", scheduler.nice, -20, 19)
        number(f"{prefix}.scheduler.priority", scheduler.priority, 0, 99)
        for field in ("runtime", "deadline", "period"):
            number(f"{prefix}.scheduler.{field}", getattr(scheduler, field), 0, _U64)


def _validate_mounts(spec: Spec) -> None:
    for index, mount in enumerate(spec.mounts):
        field = f"mounts[{index}]"
        text(f"{field}.destination", mount.destination, empty=False)
        text(f"{field}.type", mount.type)
        text(f"{field}.source", mount.source)
        for at, option in enumerate(mount.options):
            text(f"{field}.options[{at}]", option)
        options = parse(mount.options)
        binds = options.binds or mount.type == "bind"
        if not mount.type and not binds and "remount" not in options.own:
            reject(f"{field}.type", "is missing, and the mount is not a bind mount")
        if binds and not mount.source and "remount" not in options.own:
            reject(f"{field}.source", "is missing")
        for option in options.data:
            if option == "copy-symlink" or option.startswith("idmap="):
                reject(f"{field}.options", f"{option} is not supported: the specification does not define it")
        if options.copies_up and (binds or mount.type != "tmpfs"):
            reject(f"{field}.options", "tmpcopyup requires a tmpfs")
        if bool(mount.uid_mappings) != bool(mount.gid_mappings):
            reject(f"{field}.uidMappings", "uidMappings and gidMappings must be set together")
        if options.own & {"idmap", "ridmap"} and not mount.uid_mappings and not spec.linux.uid_mappings:
            reject(f"{field}.options", "idmap needs uidMappings, of the mount or of linux")


def _validate_hooks(spec: Spec) -> None:
    wire_names = {f.name: f.encode_name for f in msgspec.structs.fields(spec.hooks)}
    for name, wire_name in wire_names.items():
        for index, hook in enumerate(getattr(spec.hooks, name)):
            field = f"hooks.{wire_name}[{index}]"
            absolute(f"{field}.path", hook.path)
            for at, word in enumerate((*hook.args, *(hook.env or ()))):
                text(f"{field}.args[{at}]", word)
            if hook.timeout is not None:
                number(f"{field}.timeout", hook.timeout, 1, _I32)


def text(field: str, value: str, *, empty: bool = True) -> None:
    """Reject a string that cannot be passed to a system call."""
    if not value and not empty:
        reject(field, "is missing")
    if "\0" in value:
        reject(field, "contains a NUL character")
    try:
        length = len(value.encode())
    except UnicodeEncodeError:
        reject(field, "is not valid Unicode")
    if length > _MAX_TEXT_BYTES:
        reject(field, f"is longer than {_MAX_TEXT_BYTES} bytes")


def absolute(field: str, path: str) -> None:
    text(field, path)
    if not path.startswith("/"):
        reject(field, f"{path!r} is not an absolute path")


def number(field: str, value: int, minimum: int, maximum: int) -> None:
    if not minimum <= value <= maximum:
        reject(field, f"{value} is not between {minimum} and {maximum}")


def one_of(field: str, value: str, choices: Iterable[str]) -> None:
    if value not in choices:
        reject(field, f"{value!r} is not one of {', '.join(choices)}")


def _indexed(name: str, values: Iterable[int]) -> list[tuple[str, int]]:
    return [(f"{name}[{index}]", value) for index, value in enumerate(values)]
