"""Decide what a service's replicas keep from one task to the next (pure).

The managers store the result with each spec, whichever interface has sent it. The keys of stack files, flags and labels
are only its spellings.
"""

import re
from typing import Final
from zlib import crc32

from pyswarm.common.rules.storage.host_data import is_reachable_from_other_nodes
from pyswarm.common.rules.storage.host_folders import protected_folders
from pyswarm.common.rules.storage.mount_claims import claims_of, has_exclusive_mount, slot_values
from pyswarm.common.specs.storage.failover import always_fails_over
from pyswarm.common.specs.storage.replica_volumes import replica_volumes_of
from pyswarm.proto.model.keeps import Keeps
from pyswarm.proto.model.objects import PROJECT_LABEL
from pyswarm.proto.model.spec import ServiceSpec, mounts_of
from pyswarm.proto.model.states import Persistence, UpdateOrder

PERSISTENT_LABEL: Final = "com.pyswarm.persistent"
PERSISTENT_VALUES: Final = {"true": Persistence.PERSISTENT, "false": Persistence.DISPOSABLE}
IMAGE_VOLUMES_LABEL: Final = "com.pyswarm.compose.keep-image-volumes"
"""It is "false" on a project's service that has `x-keep-image-volumes: false`."""

_LABEL_CHARACTERS_MAX: Final = 63
_HOSTNAME: Final = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?", re.IGNORECASE)


def decide_keeps(spec: ServiceSpec) -> Keeps:
    named_volumes = replica_volumes_of(spec)
    return Keeps(
        volumes=bool(named_volumes) or keeps_anonymous_volumes(spec),
        named_volumes=named_volumes,
        folders=bool(protected_folders(spec)) and not always_fails_over(spec),
        files=is_persistent(spec),
        sets_files_aside=_sets_files_aside(spec),
        identity=keeps_identity(spec),
        is_sole_writer=_is_sole_writer(spec),
    )


def _sets_files_aside(spec: ServiceSpec) -> bool:
    """Whether a replica's files may be the only copy of something. Interchangeable replicas cannot rely on theirs."""
    if requested_persistence(spec) is Persistence.DISPOSABLE:
        return False
    is_unique = spec.mode.replicated is not None and (spec.replicas_max == 1 or bool(spec.stable_slots))
    return is_unique or is_persistent(spec)


def _is_sole_writer(spec: ServiceSpec) -> bool:
    """Whether a replica writes storage that other nodes may reach, and that no other replica writes."""
    if spec.mode.replicated is None or always_fails_over(spec):
        return False
    allows_overlap = spec.update_config.order is UpdateOrder.START_FIRST and not has_exclusive_mount(spec.task_template)
    if allows_overlap:
        return False

    mounts = mounts_of(spec.task_template)
    is_single = spec.replicas_max in (0, 1)  # one that is scaled to 0 may still have its task on a lost node
    of_all_slots = () if is_single else claims_of(mounts, slot_values(spec.name))
    claims = claims_of(mounts, slot_values(spec.name, 1))
    own = (claim for claim in claims if claim.is_exclusive or claim not in of_all_slots)
    return any(map(is_reachable_from_other_nodes, own))


def is_persistent(spec: ServiceSpec) -> bool:
    """Whether a service's replicas behave like containers of Compose. Jobs never do."""
    persistence = requested_persistence(spec)
    if persistence is Persistence.UNSET:
        return PROJECT_LABEL in spec.labels and not spec.mode.is_job
    return persistence is Persistence.PERSISTENT and not spec.mode.is_job


def requested_persistence(spec: ServiceSpec) -> Persistence:
    """Return `deploy.persistent`, which Docker's client sends as a label."""
    return spec.persistence or PERSISTENT_VALUES.get(spec.labels.get(PERSISTENT_LABEL, ""), Persistence.UNSET)


def keeps_anonymous_volumes(spec: ServiceSpec) -> bool:
    """Whether the managers have a service's anonymous volumes named.

    Several replicas that are interchangeable keep none, and so stay free to move.
    """
    if spec.mode.is_job or discards_anonymous_volumes(spec):
        return False
    return is_persistent(spec) or spec.mode.is_per_node or bool(spec.stable_slots) or spec.replicas_max in (0, 1)


def discards_anonymous_volumes(spec: ServiceSpec) -> bool:
    """Whether the user has opted out."""
    return requested_persistence(spec) is Persistence.DISPOSABLE or spec.labels.get(IMAGE_VOLUMES_LABEL) == "false"


def keeps_identity(spec: ServiceSpec) -> bool:
    """Whether each replica keeps its host name and addresses. Two tasks that overlap could not share them."""
    if not is_persistent(spec) or spec.mode.replicated is None:
        return False
    orders = (spec.update_config.order, spec.rollback_config.order, spec.move_config.order)
    return UpdateOrder.START_FIRST not in orders or bool(spec.stable_slots) or has_exclusive_mount(spec.task_template)


def is_addressed_directly(spec: ServiceSpec) -> bool:
    """Whether the service's names resolve to its only replica, instead of a virtual IP."""
    return spec.replicas_max == 1 and keeps_identity(spec)


def replica_hostname(service_name: str, slot: int) -> str:
    """Return a valid host name that is, for most projects, the name of Compose's container: `shop-db-1`."""
    stem, suffix = re.sub(r"[^a-z0-9]", "-", service_name.lower()).strip("-"), f"-{slot}"
    if len(stem) + len(suffix) > _LABEL_CHARACTERS_MAX:
        suffix = f"-{crc32(service_name.encode()):08x}{suffix}"
    return stem[: _LABEL_CHARACTERS_MAX - len(suffix)] + suffix


def is_valid_hostname(name: str) -> bool:
    return _HOSTNAME.fullmatch(name) is not None
