"""Cache keys of build steps, computed from the step's arguments, the layers below it and the contents of its files.

A key never depends on a stage's name or position, times, logins, the values of secrets, the contents of cache mounts,
proxies, the addresses of extra hosts, or limits.
"""

import hashlib
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from pyswarm.agent_runtime.builder.plan.steps import Action, Copy, ResolvedMount, Run

VERSION = 1
"""Increment this whenever a step would produce different files than before."""


def key_of(action: Action, parent: str, contents: Sequence[str], epoch: int | None, scope: str = "") -> str:
    """`parent` is a chain id; `contents` are digests of the step's inputs, in the step's order.

    Steps of different scopes never share a key: a step's result can depend on secrets and cache mounts.
    """
    if isinstance(action, Copy):
        parent = "" if action.is_linked else parent
        # Downloaded content is covered by `contents`, and the URL may contain a login.
        sources = tuple(replace(src, value="") if src.kind in ("web", "git") else src for src in action.sources)
        action = replace(action, origin="", sources=sources)
    elif isinstance(action, Run):
        mounts = tuple(ResolvedMount(replace(mounted.mount, origin="")) for mounted in action.mounts)
        action = replace(action, mounts=mounts, env=tuple(sorted(action.env)))
    return digest(action, parent, contents, epoch, *([scope] if scope else ()))


def digest(*parts: object) -> str:
    return hashlib.sha256(msgspec.json.encode((VERSION, *parts))).hexdigest()
