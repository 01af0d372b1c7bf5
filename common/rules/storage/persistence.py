"""Which services have persistent replicas, and what such a replica keeps from one task to the next (pure).

A Compose project has them by default, without a field in its specs. A project that an earlier release deployed thus
needs no update, and no older client can drop the setting. See docs/contributing/decisions/persistent-replicas.md.
"""

import re
from typing import Final
from zlib import crc32

from pyswarm.common.rules.storage.mount_claims import has_exclusive_mount
from pyswarm.proto.model.objects import PROJECT_LABEL
from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import Persistence, UpdateOrder

_LABEL_CHARACTERS_MAX: Final = 63
_HOSTNAME: Final = re.compile(r"[a-z0-9]([a-z0-9.-]*[a-z0-9])?", re.IGNORECASE)


def is_persistent(spec: ServiceSpec) -> bool:
    """Whether a service's replicas behave like containers of Compose. Jobs never do."""
    if spec.persistence is Persistence.UNSET:
        return PROJECT_LABEL in spec.labels and not spec.mode.is_job
    return spec.persistence is Persistence.PERSISTENT and not spec.mode.is_job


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
