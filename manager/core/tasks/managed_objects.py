"""Recognize the objects that the leader maintains for routes (pure).

They are recognized by labels that no caller may set, so a user's object of the same name is never taken over.
"""

from typing import Final

from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import Config, Secret, Service
from pyswarm.proto.model.routes import CERTIFICATE_LABEL, PROXY_NAME
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec, ServiceSpec

PROXY_LABEL: Final = "pyswarm.proxy"

MANAGED_REMEDY: Final = (
    "Change the proxy with `pyswarm proxy update`. It is removed with the last route: see `pyswarm route ls`."
)


def is_managed(spec: ServiceSpec | SecretSpec | ConfigSpec) -> bool:
    return PROXY_LABEL in spec.labels or CERTIFICATE_LABEL in spec.labels


def proxy_service(snapshot: Snapshot) -> Service | None:
    service = snapshot.service_by_name(PROXY_NAME)
    return service if service is not None and is_managed(service.spec) else None


def check_unmanaged(subject: Service | Secret | Config) -> None:
    """Raise PermissionDenied for an object that only the leader may change, remove or mount."""
    if is_managed(subject.spec):
        raise PermissionDenied(
            f"{KIND_OF[type(subject)].name} {subject.spec.name} is managed by pyswarm for routes", remedy=MANAGED_REMEDY
        )
