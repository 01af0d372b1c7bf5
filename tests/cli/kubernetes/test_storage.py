"""ConfigMaps and Secrets become configs and secrets, and claims become volumes."""

import base64
from typing import Any

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_workload,
    an_object,
    mounting,
    refusal_of,
    services_of,
    stack_of,
    warnings_of,
)

from pyswarm.common.validation.secrets_configs import validate_payload
from pyswarm.proto.model.objects import KEEP_WITH_VOLUMES_LABEL
from pyswarm.proto.model.spec import ConfigSpec, Mount
from pyswarm.proto.model.states import MountType

CLAIM = an_object("PersistentVolumeClaim", "data")
USES_CLAIM = mounting(persistentVolumeClaim={"claimName": "data"})
USES_SECRET = mounting(secret={"secretName": "db"})


def encoded(content: bytes) -> str:
    return base64.b64encode(content).decode()


def test_only_used_keys_become_configs_with_their_exact_bytes() -> None:
    data = {"a.conf": "$HOME {{x}}\n", "empty": None, "unused": "x"}
    config_map = an_object("ConfigMap", data=data, binaryData={"logo": encoded(b"\xff\0")})
    items = [{"key": key, "path": key} for key in ("a.conf", "empty", "logo")]
    configs = stack_of(config_map, a_workload(**mounting(configMap={"name": "web", "items": items}))).configs
    assert {each.name: each.content for each in configs} == {
        "shop_web_a.conf": b"$HOME {{x}}\n",
        "shop_web_empty": b"",
        "shop_web_logo": b"\xff\0",
    }


def test_string_data_overrides_data_and_an_empty_value_is_a_config() -> None:
    data = {"user": encoded(b"old"), "key": encoded(b"k" * 9)[:4] + "\n" + encoded(b"k" * 9)[4:], "none": ""}
    stack = stack_of(an_object("Secret", "db", data=data, stringData={"user": "new"}), a_workload(**USES_SECRET))
    assert {each.name: each.content for each in stack.secrets} == {"shop_db_user": b"new", "shop_db_key": b"k" * 9}
    assert [each.content for each in stack.configs] == [b""]


def test_names_are_valid_distinct_and_independent_of_the_content() -> None:
    def names(value: str) -> list[str]:
        keys = ("k" * 100 + "1", "k" * 100 + "2", "KEY", "key", "part.1", "end-", ".hidden")
        workload = a_workload(**mounting(configMap={"name": "web"}))
        return [
            each.name for each in stack_of(an_object("ConfigMap", data=dict.fromkeys(keys, value)), workload).configs
        ]

    assert names("a") == names("b")
    assert len({name.lower() for name in names("a")}) == 7
    for name in names("a"):
        validate_payload(ConfigSpec(name=f"{name}.1000000"))
        assert not name.rpartition(".")[2].isdigit()


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"data": {"password": "hunter2"}}, "not valid base64"),
        ({"data": "hunter2"}, "must be a mapping"),
        ({"stringData": {"password": ["hunter2"]}}, "must be a string"),
        ({"stringData": {"password=hunter2": "x"}}, "invalid key"),
        ({"stringData": {"password": "hunter2" * 80_000}}, "the maximum is 511,999"),
        ({"type": "kubernetes.io/service-account-token"}, "service account token"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_errors_do_not_show_a_secrets_value(fields: Object, expected: str) -> None:
    refusal = refusal_of(an_object("Secret", "db", **fields), a_workload(**USES_SECRET))
    assert expected in refusal
    assert "hunter2" not in refusal


@pytest.mark.parametrize("arguments", [USES_SECRET, USES_CLAIM, mounting(configMap={"name": "web"})])
def test_a_missing_object_is_refused(arguments: Object) -> None:
    assert "which is not in the input" in refusal_of(a_workload(**arguments))


def test_secrets_of_workloads_with_data_are_marked() -> None:
    container = {**USES_CLAIM["container"], "envFrom": [{"secretRef": {"name": "db"}}]}
    stack = stack_of(
        CLAIM,
        *(an_object("Secret", name, stringData={"KEY": "x"}) for name in ("db", "api")),
        a_workload(name="db", pod=USES_CLAIM["pod"], container=container),
        a_workload(**mounting(secret={"secretName": "api"})),
    )
    assert [each.name for each in stack.secrets if KEEP_WITH_VOLUMES_LABEL in each.labels] == ["shop_db_KEY"]


def a_volume(name: str, size: str = "1Gi", *, labels: Object | None = None, **spec: Any) -> Object:
    source = {} if spec.keys() & {"nfs", "csi"} else {"hostPath": {"path": f"/{name}"}}
    spec = {"capacity": {"storage": size}, **source, **spec}
    return an_object("PersistentVolume", name, metadata={"labels": labels}, spec=spec)


def mount_of(*objects: Object) -> Mount:
    (mount,) = services_of(a_workload(**USES_CLAIM), *objects)["web"].task_template.container_spec.mounts
    return mount


def test_a_claim_is_a_local_volume_and_its_size_and_class_are_warned_of() -> None:
    claim = {**CLAIM, "spec": {"storageClassName": "fast", "resources": {"requests": {"storage": "1Gi"}}}}
    assert (mount_of(claim).type, mount_of(claim).source) == (MountType.VOLUME, "shop_data")
    assert warnings_of(a_workload(**USES_CLAIM), claim).count("is ignored") == 2
    assert warnings_of(a_workload(), claim) == ""


@pytest.mark.parametrize(
    ("spec", "source"),
    [
        ({"volumeName": "small"}, "/small"),
        ({"resources": {"requests": {"storage": "2Gi"}}}, "/large"),
        ({"volumeName": "classy"}, "/classy"),
        ({"storageClassName": "manual"}, "/classy"),
        ({"selector": {"matchLabels": {"disk": "ssd"}}}, "/large"),
        ({"accessModes": ["ReadWriteMany"]}, "shop_data"),
    ],
)
def test_a_claim_gets_the_volume_that_fits(spec: Object, source: str) -> None:
    volumes = (
        a_volume("large", "9Gi", labels={"disk": "ssd"}),
        a_volume("small"),
        a_volume("classy", storageClassName="manual"),
        a_volume("reserved", "1Mi", claimRef={"name": "other"}),
    )
    assert mount_of({**CLAIM, "spec": spec}, *volumes).source == source


def test_an_nfs_volume_keeps_its_options_and_can_be_shared() -> None:
    volume = a_volume("share", nfs={"server": "10.0.0.1", "path": "/exports"}, mountOptions=["vers=4"])
    spec = mount_of(CLAIM, volume).volume
    assert spec is not None
    assert spec.options == {"type": "nfs", "device": ":/exports", "o": "addr=10.0.0.1,vers=4"}
    assert warnings_of(a_workload(replicas=3, **USES_CLAIM), CLAIM, volume) == ""


def test_a_volumes_node_affinity_constrains_its_pods() -> None:
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["node-2"]}]}
    volume = a_volume("disk", nodeAffinity={"required": {"nodeSelectorTerms": [term]}})
    placement = services_of(a_workload(**USES_CLAIM), CLAIM, volume)["web"].task_template.placement
    assert placement.constraints == ("node.hostname==node-2",)


def test_a_volume_with_a_driver_is_refused_only_if_it_is_mounted() -> None:
    volume = a_volume("disk", csi={"driver": "example.test"})
    assert "spec.csi is not supported" in refusal_of(a_workload(**USES_CLAIM), CLAIM, volume)
    assert "PersistentVolume/disk is ignored" in warnings_of(a_workload(), CLAIM, volume)


PRE_INSTALL = {"annotations": {"helm.sh/hook": "pre-install"}}


@pytest.mark.parametrize(
    "workloads",
    [
        [a_workload(replicas=2, **USES_CLAIM)],
        [a_workload("DaemonSet", **USES_CLAIM)],
        [a_workload(**USES_CLAIM), a_workload(name="other", **USES_CLAIM)],
        [a_workload("Job", **USES_CLAIM), a_workload("CronJob", "other", **USES_CLAIM)],
        [a_workload(**USES_CLAIM), a_workload("Job", "first", metadata=PRE_INSTALL, **USES_CLAIM)],
    ],
)
def test_a_local_claim_of_several_pods_is_refused(workloads: list[Object]) -> None:
    assert "a separate directory on each node" in refusal_of(CLAIM, *workloads)


def test_a_job_that_shares_a_pods_claim_runs_on_its_node() -> None:
    backup = a_workload("CronJob", "backup", **USES_CLAIM)
    services = services_of(CLAIM, a_workload(**USES_CLAIM), backup)
    assert services["backup"].task_template.placement.affinities == ("service==shop_web",)
    assert services["web"].task_template.placement.affinities == ()


@pytest.mark.long
@pytest.mark.parametrize("source", ["env", "envFrom"])
@pytest.mark.parametrize("role", ["containers", "initContainers"])
def test_a_charts_password_outside_a_secret_is_warned_of_if_its_workload_has_data(source: str, role: str) -> None:
    values = {"DB_PASSWORD": "hunter2hunter2", "ALLOW_EMPTY_PASSWORD": "no", "DB_PASSWORD_FILE": "/run/password"}
    variables = {
        "env": [{"name": name, "value": value} for name, value in values.items()],
        "envFrom": [{"configMapRef": {"name": "web"}}],
    }

    def warnings(manager: str, arguments: Object) -> str:
        workload = a_workload(metadata={"labels": {"app.kubernetes.io/managed-by": manager}}, **arguments)
        container = {"name": "db", "image": "registry.test/db", source: variables[source]}
        workload["spec"]["template"]["spec"].setdefault(role, []).append(container)
        return warnings_of(CLAIM, an_object("ConfigMap", data=values), workload)

    assert "Deployment/web has the variable DB_PASSWORD outside a Secret" in warnings("Helm", USES_CLAIM)
    assert "hunter2" not in warnings("Helm", USES_CLAIM)
    assert warnings("Helm", USES_CLAIM).count("has the variable") == 1
    assert warnings("Helm", {}) == warnings("hand", USES_CLAIM) == ""


@pytest.mark.parametrize(
    ("limits", "options"),
    [
        ({}, {"limit-bytes": "1000000000"}),
        ({"storage": "2Gi"}, {"required-bytes": "1000000000", "limit-bytes": "2147483648"}),
    ],
)
def test_the_storage_class_cluster_makes_a_cluster_volume(limits: dict[str, str], options: dict[str, str]) -> None:
    spec = {"storageClassName": "cluster", "resources": {"requests": {"storage": "1G"}, "limits": limits}}
    stack = stack_of(an_object("PersistentVolumeClaim", "data", spec=spec), a_workload(**USES_CLAIM))
    (mount,) = stack.services[0].task_template.container_spec.mounts
    assert mount.volume is not None
    assert (mount.volume.driver, mount.volume.options) == ("cluster", options)
