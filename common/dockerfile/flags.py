"""Parse the values of instruction flags after variable expansion: mounts, modes and platforms."""

import csv
import re
from collections.abc import Callable, Mapping
from ipaddress import ip_address

from msgspec import Struct

from pyswarm.common.dockerfile.location import SourceLocation
from pyswarm.common.values.units import parse_bytes, whole_number
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import HOST_GATEWAY

_ALIASES = {"src": "source", "dst": "target", "destination": "target", "readonly": "ro", "readwrite": "rw"}
_FILE_OPTIONS = ("id", "target", "mode", "uid", "gid")
_OPTIONS: Mapping[str, tuple[str, ...]] = {
    "bind": ("target", "source", "from", "ro", "rw"),
    "cache": (*_FILE_OPTIONS, "source", "from", "ro", "rw", "sharing"),
    "tmpfs": ("target", "size", "ro", "rw"),
    "secret": (*_FILE_OPTIONS, "source", "required", "env", "ro"),
    "ssh": (*_FILE_OPTIONS, "required", "ro"),
}
_DEFAULT_MODES = {"cache": 0o755, "secret": 0o400, "ssh": 0o600}
_BOOLEANS = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_OCTAL = re.compile(r"0*[0-7]{1,4}")
_CLAUSE = re.compile(r"([ugoa]*+)([-+=][-+=rwxXst]*+)")
_ACTION = re.compile(r"([-+=])([rwxXst]*)")
_CLASSES = {"u": 0o4700, "g": 0o2070, "o": 0o1007, "a": 0o7777}
_PERMISSION_BITS = {"r": 0o444, "w": 0o222, "x": 0o111, "s": 0o6000, "t": 0o1000}
_PLATFORM = re.compile(r"(?:(linux|windows|darwin|freebsd|wasi|wasip1)(?:/|$))?([a-z0-9_-]*+)(?:/([a-z0-9.]++))?")
_ARCHITECTURES = {
    "x86_64": "amd64", "x86-64": "amd64", "aarch64": "arm64", "i386": "386", "armhf": "arm",
    **{name: name for name in ("amd64", "arm64", "arm", "386", "ppc64le", "s390x", "riscv64", "loong64", "mips64le")},
}  # fmt: skip


class RunMount(Struct, frozen=True):
    """One `--mount` of a RUN. `origin` is the value of its `from` option."""

    kind: str
    target: str
    source: str = ""
    origin: str = ""
    id: str = ""
    is_writable: bool = False
    sharing: str = "shared"
    is_required: bool = False
    env: str = ""
    mode: int = 0
    uid: int = 0
    gid: int = 0
    size_bytes: int = 0


def run_mount(text: str, expand: Callable[[str], str], place: SourceLocation) -> RunMount:
    """Raises InvalidDockerfile."""
    try:
        options = fields(text)
        if "$" in options.get("from", ""):
            raise InvalidArgument(
                "`from` does not support variables", remedy="Define a stage for it: FROM $IMAGE AS name."
            )
        return _mount({_ALIASES.get(name, name): expand(value) for name, value in options.items()})
    except InvalidArgument as error:
        if type(error) is not InvalidArgument:
            raise  # it already has its source location
        raise place.error(f"invalid --mount: {error.message}", error.remedy, text) from error


def fields(text: str) -> dict[str, str]:
    """Parse `a=b,"c=d,e",f` into a mapping; a name alone means "true". Raises InvalidArgument."""
    try:
        row = next(csv.reader([text], strict=True), [])
    except csv.Error as error:
        raise InvalidArgument(f"failed to parse {text}: {error}", remedy="Write name=value,name=value.") from error
    parts = (field.partition("=") for field in row if field)
    return {name.lower(): value if equals else "true" for name, equals, value in parts}


def _mount(options: dict[str, str]) -> RunMount:
    kind = options.pop("type", "bind").lower()
    if kind not in _OPTIONS:
        raise InvalidArgument(f"unsupported mount type {kind!r}", remedy=f"Valid types: {', '.join(_OPTIONS)}.")
    for name in sorted(options.keys() - {*_OPTIONS[kind]}):
        raise InvalidArgument(
            f"unexpected key {name!r}", remedy=f"Valid keys for type={kind}: {', '.join(_OPTIONS[kind])}."
        )
    target, source, name = options.get("target", ""), options.get("source", ""), options.get("id", "")
    if kind == "secret":
        name, source = source or name or target.rstrip("/").rpartition("/")[2] or options.get("env", ""), ""
        if not name:
            raise InvalidArgument("a secret mount needs an id or a target", remedy="Add id=NAME.")
        target = target or ("" if "env" in options else f"/run/secrets/{name.rpartition('/')[2]}")
    elif kind == "ssh":
        name = name or "default"
    else:
        target = target or "."  # as in BuildKit; docker/cli's Dockerfile has used `--mount=ro`
    sharing = options.get("sharing", "shared").lower()
    if sharing not in ("shared", "private", "locked"):
        raise InvalidArgument(f"unsupported sharing value {sharing!r}", remedy="Use shared, private or locked.")
    if "mode" in options and not _OCTAL.fullmatch(options["mode"]):
        raise InvalidArgument(f"invalid value {options['mode']} for mode", remedy="Give an octal number, such as 0755.")
    is_writable = _boolean(options, "rw", not _boolean(options, "ro", kind not in ("cache", "tmpfs")))
    return RunMount(
        kind, target, source, options.get("from", ""), name, is_writable, sharing, _boolean(options, "required", False),
        options.get("env", ""), int(options["mode"], 8) if "mode" in options else _DEFAULT_MODES.get(kind, 0),
        _owner(options, "uid"), _owner(options, "gid"), parse_bytes(options.get("size", "0")),
    )  # fmt: skip


def _boolean(options: Mapping[str, str], name: str, default: bool) -> bool:
    if name in options and options[name].lower() not in _BOOLEANS:
        raise InvalidArgument(f"invalid value for {name}: {options[name]}", remedy="Give true or false.")
    return _BOOLEANS[options[name].lower()] if name in options else default


def _owner(options: Mapping[str, str], name: str) -> int:
    number = whole_number(options.get(name, "0"), maximum=2**31 - 1)
    if number is None:
        raise InvalidArgument(f"invalid value {options[name]} for {name}", remedy="Give a number.")
    return number


def changed_mode(text: str, mode: int, *, is_directory: bool) -> int | None:
    """Apply `--chmod`, as `0644` or `u+x,go=rX`, to `mode`. Return None if it has neither form."""
    if _OCTAL.fullmatch(text):
        return int(text, 8)
    is_executable = is_directory or mode & 0o111  # POSIX evaluates X against the original mode
    for clause in text.split(","):
        match = _CLAUSE.fullmatch(clause)
        if match is None:
            return None
        class_mask = 0
        for letter in match[1] or "a":
            class_mask |= _CLASSES[letter]
        for action, letters in _ACTION.findall(match[2]):
            permissions = set(letters.replace("X", "x" if is_executable else ""))
            bits = sum(_PERMISSION_BITS[letter] for letter in permissions) & class_mask
            mode = mode & ~bits if action == "-" else (mode & ~class_mask if action == "=" else mode) | bits
    return mode


class Platform(Struct, frozen=True):
    """A build's target platform. The operating system is always Linux."""

    architecture: str
    variant: str = ""

    def __str__(self) -> str:
        return "/".join(filter(None, ("linux", self.architecture, self.variant)))


def parse_platform(text: str, native: Platform) -> Platform:
    """Return the platform of `linux/arm64/v8`, `arm64` or `linux`; "" means `native`. Raises InvalidArgument."""
    if "," in text:
        raise InvalidArgument(
            "multi-platform builds are not supported", remedy="Build each platform separately, with its own tag."
        )
    match = _PLATFORM.fullmatch(text.lower())
    if match and match[1] not in (None, "linux"):
        raise InvalidArgument(f"building images for {match[1]} is not supported", remedy="Use a linux platform.")
    if match is None or (match[2] and match[2] not in _ARCHITECTURES):
        raise InvalidArgument(f"invalid platform {text!r}", remedy="Write linux/amd64, linux/arm64 or linux/arm/v7.")
    if not match[2]:
        return native
    architecture, variant = _ARCHITECTURES[match[2]], match[3] or ""
    if (architecture, variant) in (("arm64", "v8"), ("amd64", "v1")):
        return Platform(architecture)
    return Platform(architecture, variant or ("v7" if architecture == "arm" else ""))


def extra_host(text: str) -> str:
    """Normalize `name:address` or `name=address` to the first form. Raises InvalidArgument."""
    name, _, address = text.partition("=" if "=" in text else ":")
    try:
        address = address if address == HOST_GATEWAY else str(ip_address(address.strip("[]")))
    except ValueError:
        name = ""
    if not name or not name.isprintable() or " " in name:
        raise InvalidArgument(
            f"invalid host {text}", remedy="Write NAME=ADDRESS, such as db=10.0.0.5 or node=host-gateway."
        )
    return f"{name}:{address}"
