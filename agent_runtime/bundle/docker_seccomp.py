"""Convert a seccomp profile in Docker's format to the `linux.seccomp` object of one container. Pure.

Docker's rules can be conditional on capabilities, architectures or kernel versions; the OCI spec has no conditions.
"""

from collections.abc import Collection

import msgspec
from msgspec import Struct

from pyswarm.agent_runtime.bundle.constants import SECCOMP_ACTIONS, SECCOMP_OPERATORS
from pyswarm.agent_runtime.bundle.spec_linux import Seccomp, SyscallArgument, SyscallRule
from pyswarm.proto.errors import InvalidArgument

_NATIVE = {"x86_64": ("amd64", "SCMP_ARCH_X86_64"), "aarch64": ("arm64", "SCMP_ARCH_AARCH64")}
"""An architecture's name in a rule's conditions, and in the list of architectures."""
_ARGUMENTS = range(6)


class _Condition(Struct, rename="camel"):
    caps: list[str] | None = None
    arches: list[str] | None = None
    min_kernel: str | None = None


class _Rule(Struct, rename="camel"):
    action: str
    name: str = ""
    names: list[str] | None = None
    errno_ret: int | None = None
    args: list[SyscallArgument] | None = None
    includes: _Condition | None = None
    excludes: _Condition | None = None


class _Family(Struct, rename="camel"):
    architecture: str
    sub_architectures: list[str] | None = None


class _Profile(Struct, rename="camel"):
    default_action: str = ""
    default_errno_ret: int | None = None
    architectures: list[str] | None = None
    arch_map: list[_Family] | None = None
    syscalls: list[_Rule] | None = None


def seccomp_of(text: str, capabilities: Collection[str], machine: str, kernel: tuple[int, int]) -> Seccomp | None:
    """Return the profile for a container with these capabilities; None if it is empty. Raises InvalidArgument."""
    try:
        profile = msgspec.json.decode(text, type=_Profile)
        if not profile.default_action and not profile.syscalls:
            return None
        go_arch, native = _NATIVE[machine]
        rules = [rule for rule in profile.syscalls or () if _applies(rule, capabilities, go_arch, kernel)]
        _check(profile, rules)
    except ValueError as error:
        raise InvalidArgument(f"Decoding seccomp profile failed: {error}", remedy="Correct the profile.") from error
    families = (family for family in profile.arch_map or () if family.architecture == native)
    related = [name for family in families for name in family.sub_architectures or ()]
    return Seccomp(
        profile.default_action,
        profile.default_errno_ret,
        architectures=(*(profile.architectures or ()), *related),
        syscalls=tuple(
            SyscallRule(tuple(rule.names or (rule.name,)), rule.action, rule.errno_ret, tuple(rule.args or ()))
            for rule in rules
        ),
    )


def _applies(rule: _Rule, capabilities: Collection[str], machine: str, kernel: tuple[int, int]) -> bool:
    def kernel_at_least(version: str) -> bool:
        return kernel >= tuple(map(int, version.split(".")[:2]))

    includes, excludes = rule.includes or _Condition(), rule.excludes or _Condition()
    return (
        machine in (includes.arches or (machine,))
        and all(name in capabilities for name in includes.caps or ())
        and kernel_at_least(includes.min_kernel or "0.0")
        and machine not in (excludes.arches or ())
        and not any(name in capabilities for name in excludes.caps or ())
        and not (excludes.min_kernel and kernel_at_least(excludes.min_kernel))
    )


def _check(profile: _Profile, rules: list[_Rule]) -> None:
    for action in (profile.default_action, *(rule.action for rule in rules)):
        if action not in SECCOMP_ACTIONS or action == "SCMP_ACT_NOTIFY":  # there is no listener
            raise ValueError(f"the action {action!r} is not supported")
    for number in (profile.default_errno_ret, *(rule.errno_ret for rule in rules)):
        if not 0 <= (number or 0) < 2**16:
            raise ValueError(f"invalid errno {number}")
    for arg in (arg for rule in rules for arg in rule.args or ()):
        fits_uint64 = min(arg.value, arg.value_two) >= 0 and max(arg.value, arg.value_two) < 2**64
        if arg.op not in SECCOMP_OPERATORS or arg.index not in _ARGUMENTS or not fits_uint64:
            raise ValueError(f"argument {arg.index} cannot be compared with {arg.value} by {arg.op!r}")
