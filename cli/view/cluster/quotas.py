"""Render a scope's quota and its use, and the warnings of `user create` and `user update` (pure)."""

from collections.abc import Iterator, Sequence
from typing import Any, Final

from pyswarm.cli.view.pretty import Field
from pyswarm.common.specs.quotas import FIGURES
from pyswarm.common.values.units import format_bytes
from pyswarm.proto.model.users import Quota, User, UserSpec

_JSON_KEYS: Final = ("Tasks", "MemoryBytes", "NanoCPUs", "DiskBytes", "StoreBytes")


def quota_fields(spec: UserSpec, usage: Quota | None) -> list[Field]:
    quota, figures = spec.quota or Quota(), {}
    for field, label, _, show in FIGURES if usage is not None else ():
        allowed, used = getattr(quota, field), getattr(usage, field)
        figures[label] = (
            f"{show(used)} of {show(allowed)}" + " (exceeded)" * (used > allowed) if allowed else show(used)
        )
    defaults = {"memory": quota.default_memory_bytes, "writable layer": quota.default_layer_bytes}
    return [
        ("Usage" if spec.quota is None else "Quota", figures),
        ("Default Limits", {name: format_bytes(size) for name, size in defaults.items() if size}),
        ("User Namespaces", "required" if spec.requires_user_namespace else ""),
    ]


def quota_json(spec: UserSpec) -> dict[str, Any]:
    quota = spec.quota or Quota()
    defaults = {"DefaultMemoryBytes": quota.default_memory_bytes, "DefaultLayerBytes": quota.default_layer_bytes}
    return {
        "Quota": None if spec.quota is None else {**(figures_json(quota) or {}), **defaults},
        "RequireUserns": spec.requires_user_namespace,
    }


def figures_json(figures: Quota | None) -> dict[str, int] | None:
    if figures is None:
        return None
    return {key: getattr(figures, figure.field) for key, figure in zip(_JSON_KEYS, FIGURES, strict=True)}


def quota_warnings(before: UserSpec, after: UserSpec, usage: Quota) -> Iterator[str]:
    """Say what a change of a user does not do to the services that already run."""
    old, new = before.quota or Quota(), after.quota or Quota()
    for field, label, _, show in FIGURES:
        if 0 < (allowed := getattr(new, field)) < (used := getattr(usage, field)):
            yield (
                f"the stacks of {after.name} exceed the quota for {label}: {show(used)} used, {show(allowed)} allowed. "
                "They keep running, and cannot grow"
            )
    rules = (
        (before.requires_user_namespace, after.requires_user_namespace),
        (old.default_memory_bytes, new.default_memory_bytes),
        (old.default_layer_bytes, new.default_layer_bytes),
    )
    if usage.tasks and any(now and (now != was or before.stacks != after.stacks) for was, now in rules):
        yield (
            "nothing was restarted: existing services get default limits and user namespaces with the next deploy of "
            "their stack, or with `pyswarm service update --force SERVICE`"
        )


def overlap_warnings(spec: UserSpec, users: Sequence[User]) -> Iterator[str]:
    for other in (user.spec for user in users if user.spec.name != spec.name):
        pairs = ((mine, theirs) for mine in spec.stacks for theirs in other.stacks)
        shared = [b if _covers(a, b) else a for a, b in pairs if _covers(a, b) or _covers(b, a)]
        if shared:
            names = " and ".join(user.name for user in (spec, other) if user.restricts_stacks)
            yield (
                f"the scope of {spec.name} overlaps that of {other.role.name.lower()} {other.name} "
                f"({', '.join(other.stacks)}): both have {', '.join(dict.fromkeys(shared))}"
                + (f". The restrictions of {names} apply there to both" if names else "")
            )


def _covers(entry: str, other: str) -> bool:
    return other.startswith(entry[:-1]) if entry.endswith("*") else entry == other
