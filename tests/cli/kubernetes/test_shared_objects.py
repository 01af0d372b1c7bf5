"""Services that select several workloads, and claims that several objects refer to."""

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_service,
    a_workload,
    an_object,
    mounting,
    refusal_of,
    services_of,
    warnings_of,
)

WEB = a_workload(container={"ports": [{"name": "http", "containerPort": 8080}]})
LOAD_BALANCER = a_service("front", {"port": 80}, type="LoadBalancer")


def with_alias(*objects: Object) -> list[str]:
    return [key for key, spec in services_of(*objects).items() if "front" in spec.task_template.networks[0].aliases]


def published(*objects: Object) -> dict[str, list[int]]:
    services = services_of(*objects)
    return {key: [port.published_port for port in spec.endpoint_spec.ports] for key, spec in services.items()}


def test_a_workload_without_any_of_a_services_named_ports_gets_none_of_its_connections() -> None:
    objects = (WEB, a_workload(name="worker", app="web"), a_service("front", {"port": 80, "targetPort": "http"}))
    assert with_alias(*objects) == ["web"]
    assert warnings_of(*objects) == ""


@pytest.mark.parametrize("kind", ["Job", "CronJob"])
def test_a_job_with_the_labels_of_a_server_gets_neither_its_names_nor_its_port(kind: str) -> None:
    objects = (WEB, a_workload(kind, "backup", app="web"), LOAD_BALANCER)
    assert published(*objects) == {"backup": [], "web": [80]}
    assert with_alias(*objects) == ["web"]
    assert f"also matches {kind}/backup" in warnings_of(*objects)


def test_a_service_of_a_job_alone_leads_to_the_job() -> None:
    assert published(a_workload("Job"), LOAD_BALANCER) == {"web": [80]}


def test_the_workload_with_the_most_replicas_gets_a_services_published_port() -> None:
    objects = (a_workload(replicas=3), a_workload(name="canary", app="web"), LOAD_BALANCER)
    assert published(*objects) == {"canary": [], "web": [80]}
    assert "is published only for the service web, not for canary" in warnings_of(*objects)


def a_database(replicas: int) -> Object:
    container = mounting()["container"]
    templates = [{"metadata": {"name": "data"}}]
    return a_workload("StatefulSet", "db", replicas=replicas, container=container, volumeClaimTemplates=templates)


def a_user(kind: str, claim: str = "data-db-0") -> Object:
    return a_workload(kind, "user", **mounting(persistentVolumeClaim={"claimName": claim}))


def a_volume(name: str, **spec: object) -> Object:
    return an_object("PersistentVolume", name, spec={"hostPath": {"path": f"/{name}"}, **spec})


@pytest.mark.parametrize(("replicas", "affinities"), [(1, ("service==shop_db",)), (3, ())])
def test_a_job_can_mount_the_claim_of_a_stateful_sets_replica(replicas: int, affinities: tuple[str, ...]) -> None:
    task = services_of(a_database(replicas), a_user("CronJob"))["user"].task_template
    assert [mount.source for mount in task.container_spec.mounts] == ["shop_data-db-0"]
    assert task.placement.affinities == affinities


@pytest.mark.parametrize("replicas", [1, 3])
def test_a_server_cannot_share_the_claim_of_a_stateful_sets_replica(replicas: int) -> None:
    objects = (a_database(replicas), a_user("Deployment"), an_object("PersistentVolumeClaim", "data-db-0"))
    assert "(of Deployment/user, StatefulSet/db)" in refusal_of(*objects)


def test_the_claim_of_a_replica_that_is_scaled_away_is_free() -> None:
    assert "user" in services_of(a_database(1), a_user("Deployment", "data-db-1"))


def test_a_replica_and_its_backup_job_get_the_same_volume_even_if_the_claim_is_bound() -> None:
    claim = an_object("PersistentVolumeClaim", "data-db-0", spec={"volumeName": "disk"})
    objects = (a_database(1), a_user("Job"), claim, a_volume("disk"))
    assert services_of(*objects)["user"].task_template.container_spec.mounts[0].source == "shop_data-db-0"
    assert "volumeClaimTemplates always get local volumes" in warnings_of(*objects)


def test_a_claim_that_several_volumes_fit_is_refused() -> None:
    objects = (a_user("Deployment", "files"), an_object("PersistentVolumeClaim", "files"), a_volume("a"))
    assert warnings_of(*objects) == ""
    assert "Set spec.volumeName: a" in refusal_of(*objects, a_volume("b"))
    assert "competes with other" in refusal_of(*objects, an_object("PersistentVolumeClaim", "other"))


@pytest.mark.parametrize("spec", [{"volumeName": "disk"}, {"selector": {"matchLabels": {"a": "b"}}}])
def test_a_claim_on_a_volume_that_the_input_lacks_is_refused(spec: dict[str, object]) -> None:
    claim = an_object("PersistentVolumeClaim", "files", spec=spec)
    assert "asks for an existing PersistentVolume" in refusal_of(a_user("Deployment", "files"), claim)
