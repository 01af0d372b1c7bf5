"""Express a stored service in the terms of a release, which names what a service refers to by id (pure)."""

from msgspec.structs import replace

from pyswarm.common.specs.storage.image_mounts import service_without_seeds
from pyswarm.manager.core.operations.renewals import with_counters_of
from pyswarm.manager.core.operations.secret_rotation import base_name, versions_of
from pyswarm.manager.core.orchestrator.named_volumes import with_named_volumes
from pyswarm.manager.core.references.payloads import Payload
from pyswarm.manager.core.references.proxy_network import as_requested
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Service
from pyswarm.proto.model.spec import ConfigReference, ContainerSpec, SecretReference, ServiceSpec, map_containers


def deployed_spec(snapshot: Snapshot, service: Service) -> ServiceSpec:
    """Return the spec that would deploy a service as it is.

    It names the secrets and configs whose newest version it has, and so follows a later rotation. It keeps the id of
    an older version, which somebody has chosen.
    """

    def newest_name(payload: Payload | None) -> str:
        return base_name(payload) if payload is not None and versions_of(snapshot, payload)[-1] == payload else ""

    def secret(reference: SecretReference) -> SecretReference:
        name = newest_name(snapshot.secret(reference.secret_id))
        return replace(reference, secret_id="", secret_name=name) if name else reference

    def config(reference: ConfigReference) -> ConfigReference:
        name = newest_name(snapshot.config(reference.config_id))
        return replace(reference, config_id="", config_name=name) if name else reference

    def by_name(container: ContainerSpec) -> ContainerSpec:
        secrets, configs = tuple(map(secret, container.secrets)), tuple(map(config, container.configs))
        return replace(container, secrets=secrets, configs=configs)

    spec = as_requested(service.spec)
    template = map_containers(spec.task_template, by_name)
    # A network that is removed and created again has another id.
    networks = tuple(replace(each, network_id="") if each.network_name else each for each in template.networks)
    return replace(spec, task_template=replace(template, networks=networks))


def comparable_spec(snapshot: Snapshot, spec: ServiceSpec) -> ServiceSpec:
    """Leave out what the managers add when they apply a spec, and what restarts count."""

    def with_file_names(container: ContainerSpec) -> ContainerSpec:
        secrets = (replace(r, file=replace(r.file, name=r.file.name or r.secret_name)) for r in container.secrets)
        configs = (replace(r, file=replace(r.file, name=r.file.name or r.config_name)) for r in container.configs)
        return replace(container, secrets=tuple(secrets), configs=tuple(configs))

    spec = with_counters_of(service_without_seeds(with_named_volumes(snapshot, spec)), ServiceSpec())
    return replace(spec, task_template=map_containers(spec.task_template, with_file_names))
