"""Documents become objects: lists, kinds, versions, namespaces, duplicates, `--skip`, and how fields are checked."""

import re
from fractions import Fraction

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_service,
    a_workload,
    an_object,
    refusal_of,
    services_of,
    stack_of,
    text_of,
    warnings_of,
)
from lib.kubernetes.manifests import parse_manifests

from pyswarm.cli.compose.loader import parse_documents
from pyswarm.cli.compose.loader.documents import is_manifest
from pyswarm.cli.kubernetes.reader import parse_integer, parse_quantity
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile

WEB = a_workload()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{apiVersion: v1, kind: Pod}", True),
        ("{kind: Pod}", True),
        ("[{apiVersion: v1, kind: Pod}]", True),
        ("{services: {}}", False),
        ("{services: {}, kind: x}", False),
        ("text", False),
    ],
)
def test_manifests_are_told_from_compose_files(text: str, expected: bool) -> None:
    assert is_manifest(parse_documents(text, "f", [])[0]) is expected


def test_lists_are_expanded_and_typed_lists_imply_the_kind() -> None:
    bare = {key: value for key, value in a_workload(name="b").items() if key not in ("kind", "apiVersion")}
    typed = {"apiVersion": "apps/v1", "kind": "DeploymentList", "items": [bare]}
    helm_header = {"Pulled": "registry.test/chart:1", "Digest": "sha256:0"}
    nested = {"apiVersion": "v1", "kind": "List", "items": [WEB, typed]}
    assert list(services_of(helm_header, nested, [a_workload(name="a")])) == ["a", "b", "web"]


def test_objects_that_kubernetes_generated_are_left_out() -> None:
    replica_set = a_workload(
        "ReplicaSet", "web-1", metadata={"ownerReferences": [{"kind": "Deployment", "name": "web"}]}
    )
    pod = a_workload("Pod", "web-1-x", metadata={"ownerReferences": [{"kind": "ReplicaSet", "name": "web-1"}]})
    api = an_object("Service", "kubernetes", metadata={"labels": {"component": "apiserver"}}, spec={"ports": []})
    assert list(services_of({**WEB, "status": {"replicas": 1}}, replica_set, pod, api)) == ["web"]
    assert list(services_of(pod)) == ["web-1-x"]


def test_errors_are_reported_together_with_line_and_remedy() -> None:
    text = """\
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replica: 2
  minReadySeconds: soon
  paused: true
  template: {spec: {containers: [{name: a, image: registry.test/a}]}}
---
apiVersion: example.test/v1
kind: Service
metadata: {name: function}
"""
    with pytest.raises(InvalidStackFile) as raised:
        parse_manifests(text)
    assert raised.value.message.splitlines() == [
        "app.yaml:5:3: Deployment/web: spec.replica is not a field of DeploymentSpec",
        'app.yaml:6:3: Deployment/web: spec.minReadySeconds must be a whole number, not "soon"',
        'app.yaml:7:3: Deployment/web: spec.paused "true" is not supported',
        "app.yaml:11:1: Service/function: kind Service of example.test/v1 is not supported",
    ]
    assert "Did you mean replicas?" in raised.value.remedy
    assert "--skip Service/function" in raised.value.remedy


def test_many_errors_are_counted_rather_than_listed() -> None:
    assert "and 11 more errors" in refusal_of(*(a_workload(name=f"w{n}", replica=1) for n in range(40)))


def test_null_empty_and_default_values_count_as_absent() -> None:
    sparse = a_workload(replicas=None, strategy={}, rollbackTo=[], paused=False, unknown="")
    assert (services_of(sparse), warnings_of(sparse)) == (services_of(WEB), "")


def test_equal_warnings_are_folded() -> None:
    (warning,) = stack_of(*(a_workload("Job", f"j{n}", ttlSecondsAfterFinished=5) for n in range(6))).warnings
    assert "Job/j0: spec.ttlSecondsAfterFinished is ignored" in warning
    assert warning.endswith("(also in Job/j1, Job/j2, Job/j3 and 2 more)")


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ({**WEB, "apiVersion": "v1"}, "Write apps/v1."),
        ({**WEB, "kind": "Deploymnet"}, "Did you mean Deployment?"),
        ({"apiVersion": "kustomize.config.k8s.io/v1beta1", "kind": "Kustomization"}, "kustomize build"),
        ({"services": {"web": {}}}, "cannot be mixed"),
        ({**WEB, "metadata": {}}, "metadata.name is missing"),
        (a_workload(name="Web_1"), "not a valid Kubernetes name"),
        (an_object("Deployment", "empty"), "spec is missing"),
        (a_workload(name="other", selector={"matchLabels": {"app": "x"}}), "does not match the labels"),
        (a_workload(replicas=2), "is also defined, differently, at app.yaml:1:1"),
    ],
)
def test_wrong_objects_are_refused(document: object, expected: str) -> None:
    assert expected in refusal_of(WEB, document)


def test_manifests_without_a_workload_are_refused() -> None:
    assert "no workload" in refusal_of(an_object("ConfigMap"))


def test_old_api_versions_and_exact_repetitions_are_accepted() -> None:
    assert services_of({**WEB, "apiVersion": "extensions/v1beta1"}) == services_of(WEB, WEB) == services_of(WEB)


def test_objects_without_a_namespace_are_in_the_given_one_or_that_of_the_others() -> None:
    def last_alias(*objects: object, namespace: str = "") -> str:
        return max(services_of(*objects, namespace=namespace)["web"].task_template.networks[0].aliases, key=len)

    in_prod = a_workload(metadata={"namespace": "prod"})
    assert last_alias(WEB, a_service()) == "web.default.svc.cluster.local"
    assert last_alias(WEB, a_service(), namespace="test") == "web.test.svc.cluster.local"
    assert last_alias(in_prod, a_service()) == "web.prod.svc.cluster.local"
    assert "a stack has one namespace" in refusal_of(in_prod, a_service(), namespace="test")


def test_skipped_objects_are_not_checked() -> None:
    monitor = {"apiVersion": "example.test/v1", "kind": "Monitor", "metadata": {"name": "m", "labels": 1}}
    stack = stack_of(WEB, monitor, a_workload(name="bad", replicas="x"), skips=["monitor,Deployment/bad", "Ingress"])
    assert [spec.name for spec in stack.services] == ["shop_web"]
    assert stack.warnings == ("--skip Ingress matches no object",)


@pytest.mark.parametrize("options", [{"skips": ["a/b/c"]}, {"skips": [""]}, {"namespace": "A.b"}, {"stack": "s" * 60}])
def test_malformed_options_are_refused(options: dict[str, object]) -> None:
    with pytest.raises(InvalidArgument, match=r"invalid|no room"):
        stack_of(WEB, **options)


@pytest.mark.parametrize(
    ("text", "expected"),
    [("500m", Fraction(1, 2)), ("1.5Ki", 1536), ("1e3", 1000), ("2E", 2 * 10**18), (".5", Fraction(1, 2))]
    + [(text, None) for text in ("", "-1", "1K", "1Gb", "Mi", "1e99", "1.2.3")],
)
def test_quantities(text: str, expected: Fraction | None) -> None:
    assert parse_quantity(text) == expected


def test_integers_are_read_as_in_yaml_1_1() -> None:
    texts = ("0644", "0o17", "0x1F", "420", "-3", "0", "089", "2.0", "1.5", "0o")
    assert [parse_integer(text) for text in texts] == [420, 15, 31, 420, -3, 0, 89, 2, None, None]


@pytest.mark.parametrize(
    ("workload", "field"),
    [
        (a_workload(container={"image": "registry.test/App"}), "image"),
        (a_workload(container={"workingDir": "app"}), "workingDir"),
        (a_workload("CronJob", schedule="@every 1h"), "schedule"),
    ],
)
def test_an_invalid_value_is_reported_at_its_own_line(workload: Object, field: str) -> None:
    lines = text_of(workload).splitlines()
    line = next(number for number, text in enumerate(lines, start=1) if f"{field}:" in text)
    assert re.match(rf"app.yaml:{line}:\d+: {workload['kind']}/web: \S*{field} ", refusal_of(workload))
