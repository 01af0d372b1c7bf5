"""A Service that selects one pod of a StatefulSet gives its names to that replica."""

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_service,
    a_workload,
    an_object,
    refusal_of,
    services_of,
    warnings_of,
)

from pyswarm.proto.model.networks import PortMapping

POD_NAME, POD_INDEX = "statefulset.kubernetes.io/pod-name", "apps.kubernetes.io/pod-index"
DB = a_workload("StatefulSet", "db", replicas=3)


def selecting(selector: dict[str, str], name: str = "primary", **spec: object) -> Object:
    return a_service(name, {"port": 80, "targetPort": 6379}, selector=selector, **spec)


@pytest.mark.parametrize(
    "selector", [{POD_NAME: "db-1"}, {"app": "db", POD_NAME: "db-1"}, {"app": "db", POD_INDEX: "1"}]
)
def test_the_names_and_the_port_map_go_to_the_replica(selector: dict[str, str]) -> None:
    objects = (DB, a_workload("StatefulSet", "other", replicas=3), selecting(selector, publishNotReadyAddresses=True))
    services = services_of(*objects)
    (network,) = services["db"].task_template.networks
    names = ("primary", "primary.default", "primary.default.svc", "primary.default.svc.cluster.local")
    assert network.task_aliases == tuple('{{if eq .Task.Ordinal "1"}}' + name + "{{end}}" for name in names)
    assert (network.aliases, network.port_map) == (("db",), (PortMapping(80, 6379, "tcp"),))
    assert services["other"].task_template.networks[0].task_aliases == ()
    (warning,) = warnings_of(*objects).splitlines()
    assert "has no virtual IP" in warning


def test_a_headless_service_needs_no_virtual_ip_and_maps_nothing() -> None:
    objects = (DB, selecting({POD_NAME: "db-0"}, clusterIP="None"))
    (network,) = services_of(*objects)["db"].task_template.networks
    assert (len(network.task_aliases), network.ready_aliases, network.port_map) == (4, (), ())
    assert warnings_of(*objects) == ""


@pytest.mark.parametrize("replicas", [1, 3])
def test_a_service_with_the_workloads_name_does_not_rename_it_when_it_is_scaled(replicas: int) -> None:
    workload = a_workload("StatefulSet", "db", replicas=replicas)
    (network,) = services_of(workload, selecting({POD_NAME: "db-0"}, "db"))["db"].task_template.networks
    assert ("db" in network.aliases) == (replicas == 1), "the virtual IP leads to all replicas"


@pytest.mark.parametrize(
    "selector",
    [
        {POD_NAME: "other-0"},
        {POD_NAME: "db-x"},
        {POD_NAME: "db-01"},
        {POD_NAME: "db-0", "app": "other"},
        {POD_NAME: "db-0", POD_INDEX: "1"},
        {POD_NAME: "web-0"},
    ],
)
def test_a_selector_that_matches_no_replica_causes_a_warning(selector: dict[str, str]) -> None:
    assert "matches no workload" in warnings_of(DB, a_workload(), selecting(selector))


@pytest.mark.parametrize("service_type", ["NodePort", "LoadBalancer"])
def test_a_port_cannot_be_published_for_one_replica(service_type: str) -> None:
    assert "would lead to all replicas" in refusal_of(DB, selecting({POD_NAME: "db-0"}, type=service_type))


def test_an_ingress_cannot_lead_to_one_replica() -> None:
    backend = {"service": {"name": "primary", "port": {"number": 80}}}
    ingress = an_object("Ingress", spec={"defaultBackend": backend})
    assert "would lead to all replicas" in refusal_of(DB, selecting({POD_NAME: "db-0"}), ingress)
