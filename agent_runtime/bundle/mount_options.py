"""Parse mount options into attributes, propagation, bind flags and file system data. No I/O.

The names are those of the OCI specification, which follows mount(8). An `r` prefix applies an attribute or a
propagation mode to all submounts as well.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache

from pyswarm.agent_runtime.kernel import numbers as n

_SET = {
    "ro": n.MOUNT_ATTR_RDONLY, "nosuid": n.MOUNT_ATTR_NOSUID, "nodev": n.MOUNT_ATTR_NODEV,
    "noexec": n.MOUNT_ATTR_NOEXEC, "noatime": n.MOUNT_ATTR_NOATIME, "strictatime": n.MOUNT_ATTR_STRICTATIME,
    "nodiratime": n.MOUNT_ATTR_NODIRATIME, "nosymfollow": n.MOUNT_ATTR_NOSYMFOLLOW, "relatime": 0,
}  # fmt: skip
_CLEAR = {
    "rw": n.MOUNT_ATTR_RDONLY, "suid": n.MOUNT_ATTR_NOSUID, "dev": n.MOUNT_ATTR_NODEV, "exec": n.MOUNT_ATTR_NOEXEC,
    "diratime": n.MOUNT_ATTR_NODIRATIME, "symfollow": n.MOUNT_ATTR_NOSYMFOLLOW, "atime": n.MOUNT_ATTR_ATIME,
    "norelatime": n.MOUNT_ATTR_ATIME, "nostrictatime": n.MOUNT_ATTR_ATIME,
}  # fmt: skip
_ATIMES = frozenset({"noatime", "strictatime", "relatime"})
_PROPAGATION = {
    "shared": n.MS_SHARED, "slave": n.MS_SLAVE, "private": n.MS_PRIVATE, "unbindable": n.MS_UNBINDABLE,
}  # fmt: skip
_RUNTIME_OPTIONS = frozenset({"bind", "rbind", "remount", "tmpcopyup", "idmap", "ridmap", "defaults"})


@dataclass(frozen=True)
class Attributes:
    """Mount attributes to set and to clear (`MOUNT_ATTR_*`)."""

    set: int = 0
    clear: int = 0

    def __bool__(self) -> bool:
        return bool(self.set or self.clear)


@dataclass(frozen=True)
class Propagation:
    flag: int
    recursive: bool


@dataclass(frozen=True)
class MountOptions:
    """`data` goes to the file system and `own` to the runtime; `recursive` attributes also apply to submounts."""

    attributes: Attributes
    recursive: Attributes
    propagation: Propagation | None
    own: frozenset[str]
    data: tuple[str, ...]

    @property
    def copies_up(self) -> bool:
        """Whether a tmpfs starts with a copy of the rootfs content at its mount point."""
        return "tmpcopyup" in self.own

    @property
    def binds(self) -> bool:
        return bool(self.own & {"bind", "rbind"})


def parse(options: Sequence[str]) -> MountOptions:
    """Parse the options of one mount. Of two conflicting options, the later one wins."""
    return _parse(tuple(options))


@lru_cache(maxsize=256)
def _parse(options: tuple[str, ...]) -> MountOptions:
    """Cached, because every start parses the same few default mounts."""
    attributes, recursive = Attributes(), Attributes()
    propagation: Propagation | None = None
    runtime_options, data = set(), []
    for option in options:
        unprefixed = option[1:]
        if option in _SET or option in _CLEAR:
            attributes = _with_option(attributes, option)
        elif option in _PROPAGATION:
            propagation = Propagation(_PROPAGATION[option], recursive=False)
        elif option in _RUNTIME_OPTIONS:
            runtime_options.add(option)
        elif option.startswith("r") and (unprefixed in _SET or unprefixed in _CLEAR):
            recursive = _with_option(recursive, unprefixed)
        elif option.startswith("r") and unprefixed in _PROPAGATION:
            propagation = Propagation(_PROPAGATION[unprefixed], recursive=True)
        else:
            data.append(option)
    return MountOptions(attributes, recursive, propagation, frozenset(runtime_options), tuple(data))


def generic_option_names() -> set[str]:
    """Return the generic options, which are not passed to the file system."""
    recursive = {f"r{name}" for name in (*_SET, *_CLEAR, *_PROPAGATION)}
    return {*_SET, *_CLEAR, *_PROPAGATION, *_RUNTIME_OPTIONS, *recursive}


def propagation_named(name: str) -> Propagation:
    """Return the propagation mode for a name such as `shared` or `rslave`. Raises KeyError."""
    if name in _PROPAGATION:
        return Propagation(_PROPAGATION[name], recursive=False)
    return Propagation(_PROPAGATION[name.removeprefix("r")], recursive=True)


def _with_option(attributes: Attributes, option: str) -> Attributes:
    if option in _ATIMES:
        # The three are mutually exclusive, so the previous one must be cleared.
        other_flags = attributes.set & ~n.MOUNT_ATTR_ATIME
        return Attributes(other_flags | _SET[option], attributes.clear | n.MOUNT_ATTR_ATIME)
    if option in _SET:
        return Attributes(attributes.set | _SET[option], attributes.clear & ~_SET[option])
    bit = _CLEAR[option]
    return Attributes(attributes.set & ~bit, attributes.clear | bit)
