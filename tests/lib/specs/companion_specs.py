"""Specs in which only a companion has what a rule is about, so that a rule that reads the main container misses it."""

from typing import Any

from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import Companion, ContainerSpec, ServiceSpec
from pyswarm.proto.model.states import CompanionKind

SIDECAR_IMAGE = "registry.lab:5000/shipper:1"


def a_sidecar(name: str = "shipper", *, reserves: Resources | None = None, **of_container: Any) -> Companion:
    container = ContainerSpec(**{"image": SIDECAR_IMAGE, **of_container})
    return Companion(name, CompanionKind.SIDECAR, container, ResourceRequirements(reservations=reserves or Resources()))


def an_init_container(name: str = "migrate", **of_sidecar: Any) -> Companion:
    return replace(a_sidecar(name, **of_sidecar), kind=CompanionKind.INIT)


def with_companions(*companions: Companion, spec: ServiceSpec | None = None) -> ServiceSpec:
    spec = spec or a_service_spec()
    return replace(spec, task_template=replace(spec.task_template, companions=companions))


def moved_to_sidecar(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with its main container as the sidecar `shipper`, beside a plain main container."""
    template = spec.task_template
    sidecar = Companion("shipper", CompanionKind.SIDECAR, template.container_spec, template.resources)
    main = ContainerSpec(image=template.container_spec.image)
    template = replace(template, container_spec=main, resources=ResourceRequirements(), companions=(sidecar,))
    return replace(spec, task_template=template)
