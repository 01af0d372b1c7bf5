"""Services, Ingresses and NetworkPolicies become DNS names, port maps and published ports, or are refused."""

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

from pyswarm.proto.model.networks import NetworkReference, PortMapping
from pyswarm.proto.model.states import PublishMode

WEB = a_workload(container={"ports": [{"name": "http", "containerPort": 8080}]})
HTTP = {"name": "http", "port": 80, "targetPort": "http"}
NAMES = ("web", "web.default", "web.default.svc", "web.default.svc.cluster.local")


def attachment(*objects: Object) -> NetworkReference:
    (network,) = services_of(*objects)["web"].task_template.networks
    return network


def published(*objects: Object) -> dict[str, list[tuple[int, int]]]:
    return {
        key: [(port.published_port, port.target_port) for port in spec.endpoint_spec.ports]
        for key, spec in services_of(*objects).items()
    }


def test_a_service_gives_names_and_maps_ports() -> None:
    network = attachment(WEB, a_service("web", HTTP, {"port": 53, "targetPort": 5353, "protocol": "UDP"}, {"port": 9}))
    assert network.aliases == NAMES
    assert set(network.port_map) == {PortMapping(80, 8080, "tcp"), PortMapping(53, 5353, "udp")}


def test_a_headless_service_resolves_to_tasks_and_maps_nothing() -> None:
    ready = attachment(WEB, a_service("web", HTTP, clusterIP="None"))
    assert (ready.aliases, ready.ready_aliases, ready.port_map) == ((), NAMES, ())
    unready = attachment(WEB, a_service("web", clusterIP="None", publishNotReadyAddresses=True))
    assert (unready.aliases, unready.ready_aliases, unready.task_aliases) == ((), (), NAMES)


def test_a_named_port_is_looked_up_in_each_selected_workload() -> None:
    canary = a_workload(name="canary", app="web", container={"ports": [{"name": "http", "containerPort": 9090}]})
    services = services_of(WEB, canary, a_service("web", HTTP))
    targets = {key: spec.task_template.networks[0].port_map[0].target_port for key, spec in services.items()}
    assert targets == {"web": 8080, "canary": 9090}
    assert "shared per workload" in warnings_of(WEB, canary, a_service("web", HTTP))


def test_extra_networks_get_the_same_names() -> None:
    networks = services_of(WEB, a_service(), networks=["shared", "shop_default"])["web"].task_template.networks
    assert {each.network_name: each.aliases for each in networks} == {"shared": NAMES, "shop_default": NAMES}


def test_pods_on_the_host_network_get_no_names() -> None:
    objects = (a_workload(pod={"hostNetwork": True}), a_service("web", {"port": 80}, type="LoadBalancer"))
    assert (attachment(*objects).network_name, published(*objects)) == ("host", {"web": []})
    assert "on the host network" in warnings_of(*objects)


@pytest.mark.parametrize(
    ("services", "expected"),
    [
        ([a_service("a", HTTP), a_service("b", {"port": 80})], "but in Service/a to port 8080"),
        ([a_service("a", {"port": 8080, "targetPort": 81})], "would hide the containerPort 8080"),
        ([a_service("a", {"port": 1, "protocol": "SCTP"})], "SCTP is not supported"),
        ([a_service("a", {"port": 70000})], "a number from 1 to 65535"),
        ([a_service("a", type="ExternalName", externalName="db.example.test")], "ExternalName is not supported"),
        ([a_service("a", selector=None)], "without one is not supported"),
        ([a_service("a", HTTP, type="LoadBalancer", loadBalancerSourceRanges=["10.0.0.0/8"])], "with a firewall"),
    ],
)
def test_services_that_would_work_differently_are_refused(services: list[Object], expected: str) -> None:
    assert expected in refusal_of(WEB, *services)


@pytest.mark.parametrize(
    ("service", "expected"),
    [
        (a_service(app="nothing"), "matches no workload"),
        (a_service("web", {"port": 80, "targetPort": "htp"}), "names no port"),
        (a_service(sessionAffinity="ClientIP"), "sessionAffinity is ignored"),
        (a_service(ipFamilies=["IPv6"]), "IPv4 only"),
    ],
)
def test_warnings(service: Object, expected: str) -> None:
    assert expected in warnings_of(WEB, service)


@pytest.mark.parametrize(
    "annotation",
    [
        {"service.beta.kubernetes.io/aws-load-balancer-scheme": "internal"},
        {"service.beta.kubernetes.io/azure-load-balancer-internal": "true"},
    ],
)
def test_an_internal_load_balancer_is_not_opened_to_everyone(annotation: dict[str, str]) -> None:
    service = a_service("web", HTTP, type="LoadBalancer")
    service["metadata"]["annotations"] = annotation
    assert "ClusterIP" in refusal_of(WEB, service)


def test_kubernetes_defaults_cause_no_warning() -> None:
    defaults = {"ipFamilies": ["IPv4"], "sessionAffinity": "None", "internalTrafficPolicy": "Cluster"}
    assert warnings_of(WEB, a_service("web", HTTP, **defaults)) == ""


def test_load_balancers_and_node_ports_are_published() -> None:
    assert published(WEB, a_service("web", HTTP)) == {"web": []}
    assert published(WEB, a_service("web", HTTP, type="LoadBalancer")) == {"web": [(80, 8080)]}
    assert published(WEB, a_service("web", {**HTTP, "nodePort": 30080}, type="NodePort")) == {"web": [(30080, 8080)]}
    assert published(WEB, a_service("web", HTTP, type="NodePort")) == {"web": [(0, 8080)]}


def test_a_port_that_is_wanted_twice_goes_to_the_first_by_name() -> None:
    objects = (
        a_service("web", HTTP, type="LoadBalancer"),
        a_service("admin", {"port": 80}, app="admin", type="LoadBalancer"),
        WEB,
        a_workload(name="admin"),
    )
    assert published(*objects) == {"admin": [(80, 80)], "web": [(0, 8080)]}
    assert "Service/admin already uses port 80/tcp" in warnings_of(*objects)


def test_a_host_port_is_published_in_host_mode() -> None:
    workload = a_workload(container={"ports": [{"containerPort": 80, "hostPort": 8000}]})
    (port,) = services_of(workload)["web"].endpoint_spec.ports
    assert (port.published_port, port.target_port, port.publish_mode) == (8000, 80, PublishMode.HOST)


@pytest.mark.parametrize(("ranges", "label"), [([], None), (["0.0.0.0/0"], "8080/tcp")])
def test_only_source_ranges_declare_a_load_balancer_public(ranges: list[str], label: str | None) -> None:
    web = services_of(WEB, a_service("web", HTTP, type="LoadBalancer", loadBalancerSourceRanges=ranges))["web"]
    assert web.labels.get("com.pyswarm.ports.public") == label


def test_a_host_port_keeps_its_loopback_address() -> None:
    workload = a_workload(container={"ports": [{"containerPort": 80, "hostPort": 80, "hostIP": "127.0.0.1"}]})
    assert [port.host_ip for port in services_of(workload)["web"].endpoint_spec.ports] == ["127.0.0.1"]


def an_ingress(*, annotations: Object | None = None) -> Object:
    paths = [{"path": "/", "backend": {"service": {"name": "web", "port": {"name": "http"}}}}]
    rules = [{"http": {"paths": paths}}]
    return an_object("Ingress", metadata={"annotations": annotations}, spec={"rules": rules})


@pytest.mark.parametrize(
    "ingress", [an_ingress(), an_object("Ingress", spec={"backend": {"serviceName": "web", "servicePort": 80}})]
)
def test_an_ingress_for_all_requests_publishes_port_80(ingress: Object) -> None:
    assert published(WEB, a_service("web", HTTP), ingress) == {"web": [(80, 8080)]}


@pytest.mark.parametrize("name", ["rewrite-target", "auth-url", "denylist-source-range", "router.middlewares"])
def test_ingress_annotations_that_change_or_filter_requests_are_refused(name: str) -> None:
    assert "--skip Ingress/web" in refusal_of(WEB, an_ingress(annotations={f"ingress.test/{name}": "x"}))


def test_other_ingress_annotations_are_warned_of() -> None:
    assert "ingress.test/author is ignored" in warnings_of(WEB, an_ingress(annotations={"ingress.test/author": "x"}))


PEERS = [{"podSelector": {"matchLabels": {"app": "proxy"}}}]


@pytest.mark.parametrize(
    "spec",
    [
        {"podSelector": {}},
        {"ingress": [{"from": PEERS}, {"ports": [{"port": 80}]}]},
        {"ingress": [{}], "egress": [{"to": PEERS}]},
        {"policyTypes": ["Egress"]},
        {"ingress": [{"ports": [{"port": 80}]}]},
        {"ingress": [{}], "egress": [{"ports": [{"port": 53}]}]},
    ],
)
def test_network_policies_that_limit_peers_or_ports_are_refused(spec: Object) -> None:
    assert "--skip NetworkPolicy" in refusal_of(WEB, an_object("NetworkPolicy", spec=spec))


def a_policy(*ports: Object) -> Object:
    return an_object("NetworkPolicy", spec={"ingress": [{"ports": list(ports)}]})


@pytest.mark.parametrize(
    "port", [{"port": 8080}, {"port": "http"}, {"port": 8000, "endPort": 8080}, {"protocol": "TCP"}]
)
def test_a_network_policy_that_admits_everyone_to_all_declared_ports_is_accepted(port: Object) -> None:
    assert "ports that the pods do not declare" in warnings_of(WEB, a_service("web", HTTP), a_policy({"port": 1}, port))


@pytest.mark.parametrize(
    "port", [{"port": 80}, {"port": "other"}, {"port": 8000, "endPort": 8079}, {"port": 8080, "protocol": "UDP"}]
)
def test_a_network_policy_that_closes_a_declared_port_is_refused(port: Object) -> None:
    assert "closes port 8080/tcp of Deployment/web" in refusal_of(WEB, a_policy(port))


def test_a_network_policy_that_closes_the_target_of_a_service_is_refused() -> None:
    assert "closes port 9000/tcp" in refusal_of(WEB, a_service("web", {"port": 9000}), a_policy({"port": 8080}))


def test_a_network_policy_for_the_ports_of_a_pod_that_declares_none_is_refused() -> None:
    assert "undeclared ports of Deployment/web" in refusal_of(a_workload(), a_policy({"port": 8080}))


def test_a_network_policy_that_allows_everything_needs_no_warning() -> None:
    assert not warnings_of(WEB, an_object("NetworkPolicy", spec={"ingress": [{"from": PEERS}, {}]}))


def test_a_network_policy_that_selects_nothing_is_warned_of() -> None:
    spec = {"podSelector": {"matchLabels": {"app": "nothing"}}}
    assert "NetworkPolicy/web is ignored" in warnings_of(WEB, an_object("NetworkPolicy", spec=spec))
