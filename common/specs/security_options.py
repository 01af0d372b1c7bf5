"""Parse Docker's `--security-opt`, from flags, stack files and Docker's JSON (pure).

The last value wins; `name:value` is the older syntax for `name=value`. A seccomp profile is taken verbatim: where a
flag or a stack file names a file, the caller substitutes its content.
"""

from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import UNCONFINED, Confinement

_NO_NEW_PRIVILEGES: Final = "no-new-privileges"
_ALLOWS_NEW_PRIVILEGES: Final = {"": False, "true": False, "1": False, "false": True, "0": True}
_REMEDY: Final = "Use no-new-privileges[=false], seccomp=PROFILE, apparmor=NAME or systempaths=unconfined."


class SecurityOptions(Struct, frozen=True):
    """None means not specified. `labels` are SELinux labels, which have no effect, as in Docker without SELinux."""

    new_privileges: bool | None = None
    seccomp: str | None = None
    apparmor: str | None = None
    unmask_paths: bool | None = None
    """Whether /proc and /sys have no masked or read-only paths."""
    labels: tuple[str, ...] = ()

    def apply_to(self, confinement: Confinement) -> Confinement:
        """Return `confinement` with these options applied."""
        if self.seccomp is not None:
            confinement = replace(confinement, seccomp=self.seccomp)
        if self.apparmor is not None:
            confinement = replace(confinement, apparmor=self.apparmor)
        if self.unmask_paths is not None:
            confinement = replace(confinement, own_paths=self.unmask_paths, masked_paths=(), read_only_paths=())
        return confinement


def parse_security_options(options: Iterable[str]) -> SecurityOptions:
    """Parse the options. Raises InvalidArgument with Docker's message for an invalid one."""
    parsed, labels = SecurityOptions(), []
    for option in options:
        name, value = name_and_value(option)
        if name == _NO_NEW_PRIVILEGES and value.lower() in _ALLOWS_NEW_PRIVILEGES:
            parsed = replace(parsed, new_privileges=_ALLOWS_NEW_PRIVILEGES[value.lower()])
        elif name == "seccomp" and value:
            parsed = replace(parsed, seccomp="" if value == "builtin" else value)
        elif name == "apparmor" and value:
            parsed = replace(parsed, apparmor="" if value == "docker-default" else value)
        elif name == "systempaths" and value in (UNCONFINED, "confined"):
            parsed = replace(parsed, unmask_paths=value == UNCONFINED)
        elif (name == "label" and value) or (name, value) == ("disable", ""):
            labels.append(value or name)
        else:
            raise InvalidArgument(f'invalid --security-opt {2 if value else 1}: "{option[:200]}"', remedy=_REMEDY)
    return replace(parsed, labels=tuple(labels))


def name_and_value(option: str) -> tuple[str, str]:
    option = option.strip()
    at = min((index for index in (option.find("="), option.find(":")) if index >= 0), default=len(option))
    return option[:at], option[at + 1 :]


def is_profile_path(seccomp: str | None) -> bool:
    """Whether what follows `seccomp=` is a file's name, not a profile."""
    return seccomp is not None and seccomp not in ("", UNCONFINED) and not seccomp.lstrip().startswith("{")


def security_texts(confinement: Confinement) -> list[str]:
    """Return the options that describe `confinement`, except no-new-privileges."""
    is_open = confinement.own_paths and not (confinement.masked_paths or confinement.read_only_paths)
    return [
        *([f"seccomp={confinement.seccomp}"] if confinement.seccomp else ()),
        *([f"apparmor={confinement.apparmor}"] if confinement.apparmor else ()),
        *([f"systempaths={UNCONFINED}"] if is_open else ()),
    ]
