"""Manifests that were rendered for another namespace than they are deployed in cause a warning."""

import base64

import pytest
from lib.kubernetes.kubernetes_objects import Object, a_service, a_workload, an_object, warnings_of

URL = "etcd-0=http://$(POD).peers.prod.svc.cluster.local:2380"
PEERS = a_service("peers", clusterIP="None")


def with_variable(value: str) -> Object:
    return a_workload(container={"env": [{"name": "POD", "value": "a"}, {"name": "PEERS", "value": value}]})


@pytest.mark.parametrize(
    "objects",
    [
        [with_variable(URL)],
        [with_variable("peers.prod.svc:2379")],
        [a_workload(container={"args": ["--join", URL, URL]})],
        [a_workload(), an_object("ConfigMap", data={"start.sh": f"#!/bin/sh\nexec etcd {URL}\n"})],
        [a_workload(), an_object("Secret", stringData={"url": URL})],
        [a_workload(), an_object("Secret", data={"url": base64.b64encode(URL.encode()).decode()})],
    ],
)
def test_a_host_name_in_another_namespace_causes_one_warning(objects: list[Object]) -> None:
    (warning,) = warnings_of(*objects, PEERS).splitlines()
    assert "peers.prod.svc, but Service/peers is deployed in the namespace default" in warning
    assert "-n prod" in warning
    assert "2380" not in warning, "the rest may be a secret"
    assert warnings_of(*objects, PEERS, namespace="prod") == ""


def test_a_wrong_namespace_option_causes_the_warning_too() -> None:
    assert "in the namespace staging" in warnings_of(with_variable(URL), PEERS, namespace="staging")


@pytest.mark.parametrize("value", ["peers.default.svc", "other.prod.svc", "my-peers.prod.svc", "peers.prod.svcs.test"])
def test_other_host_names_cause_no_warning(value: str) -> None:
    assert warnings_of(with_variable(value), PEERS) == ""
