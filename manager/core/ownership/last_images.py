"""Record which images ran on the volumes that outlive a stack, so that others get a restore point first (pure)."""

import hashlib
from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.common.specs.start_dependencies import awaited_steps
from pyswarm.manager.core.ownership.volume_names import volumes_used
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import can_store
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.spec import ServiceSpec, container_images_of
from pyswarm.proto.model.volumes import VolumeOwner


def record_last_images(snapshot: Snapshot, stack: str, specs: Sequence[ServiceSpec]) -> list[Update]:
    """Return the changes that go with the removal of a stack that ran these specs."""
    if not can_store(snapshot, "VolumeOwner.last_images"):
        return []
    digests = _digests(snapshot, stack, specs)
    return [Update(replace(owner, last_images=digest)) for owner, digest in digests if owner.last_images != digest]


def differs_from_last_images(snapshot: Snapshot, stack: str, specs: Sequence[ServiceSpec]) -> bool:
    return any(owner.last_images not in ("", digest) for owner, digest in _digests(snapshot, stack, specs))


def _digests(snapshot: Snapshot, stack: str, specs: Sequence[ServiceSpec]) -> list[tuple[VolumeOwner, str]]:
    """A volume's digest covers its writers, and the awaited steps, which may migrate it through a server."""
    specs = [spec for spec in specs if spec.task_template.one_off is None]
    steps = awaited_steps(specs)
    step_images = {image for spec in specs if spec.name in steps for image in container_images_of(spec.task_template)}

    images: defaultdict[str, set[str]] = defaultdict(step_images.copy)
    for spec in specs:
        for use in volumes_used(spec):
            if not use.read_only:
                images[use.name].update(container_images_of(spec.task_template))

    owners = filter(None, (snapshot.find(VolumeOwner, name) for name in sorted(images)))
    return [(owner, _digest(images[owner.id])) for owner in owners if owner.stack == stack]


def _digest(images: set[str]) -> str:
    return hashlib.sha256("\n".join(sorted(images)).encode()).hexdigest()[:16]
