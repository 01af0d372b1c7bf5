"""Adapt a container's spec to a rootless node, whose daemons are root only in a user namespace. No I/O.

The container shares that user namespace. It cannot get more than the node's user has, so requests for more are reduced.
"""

from msgspec.structs import replace

from pyswarm.agent_runtime.bundle import defaults
from pyswarm.agent_runtime.bundle.runtime_spec import Rlimit, Spec
from pyswarm.agent_runtime.bundle.spec_inputs import RootlessLimits


def within_limits(spec: Spec, limits: RootlessLimits, *, min_oom_score_adj: int) -> Spec:
    """Return the spec with ulimits, an OOM score and a `ping_group_range` that the kernel accepts from this node."""
    rlimits = tuple(_capped(rlimit, limits.hard_rlimits[rlimit.type]) for rlimit in spec.process.rlimits)
    process = replace(spec.process, rlimits=rlimits)
    if process.oom_score_adj is not None:
        process = replace(process, oom_score_adj=max(process.oom_score_adj, min_oom_score_adj))

    sysctl = dict(spec.linux.sysctl)
    if sysctl.get(defaults.PING_GROUP_RANGE) == defaults.SYSCTL[defaults.PING_GROUP_RANGE]:
        sysctl[defaults.PING_GROUP_RANGE] = f"0 {limits.last_id}"
    return replace(spec, process=process, linux=replace(spec.linux, sysctl=sysctl))


def _capped(rlimit: Rlimit, maximum: int) -> Rlimit:
    return Rlimit(rlimit.type, min(rlimit.soft, maximum), min(rlimit.hard, maximum))
