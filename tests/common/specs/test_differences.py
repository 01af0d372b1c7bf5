"""The differences that `stack plan` shows contain no secrets."""

from msgspec.structs import replace

from pyswarm.common.specs.differences import differences
from pyswarm.proto.model.spec import (
    ConfigReference,
    ContainerSpec,
    Dependency,
    FileTarget,
    LogDriver,
    Mount,
    SecretReference,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import MountType, StartCondition


def test_a_changed_splunk_token_is_named_but_not_shown() -> None:
    old, new = (
        ServiceSpec(task_template=TaskSpec(log_driver=LogDriver("splunk", {"splunk-token": text, "tag": text})))
        for text in ("one", "two")
    )
    assert differences(old, new) == (
        "task_template.log_driver.options: splunk-token changed",
        "task_template.log_driver.options: tag changed: one -> two",
    )


def container_differences(old: ContainerSpec, new: ContainerSpec) -> list[str]:
    lines = differences(*(ServiceSpec(task_template=TaskSpec(container_spec=spec)) for spec in (old, new)))
    return [line.removeprefix("task_template.container_spec.") for line in lines]


def test_only_the_mounts_that_differ_are_listed() -> None:
    files, data = Mount(MountType.IMAGE, "files:1", "/www"), Mount(MountType.VOLUME, "data", "/data")
    old = ContainerSpec(mounts=(files, data, Mount(MountType.TMPFS, "", "/tmp")))
    new = ContainerSpec(mounts=(replace(files, source="files:2"), data, Mount(MountType.BIND, "/srv", "/host")))
    assert container_differences(old, new) == [
        "mounts: /tmp removed (tmpfs)",
        "mounts: /www changed: source files:1 -> files:2",
        "mounts: /host added (bind /srv)",
    ]
    assert container_differences(old, replace(old, mounts=old.mounts[::-1])) == ["mounts: order changed"]


def test_a_new_version_of_a_secret_is_shown_by_name() -> None:
    token = SecretReference("id1", "token", FileTarget("token"))
    old = ContainerSpec(secrets=(token, SecretReference("id3", "key", variable="KEY")))
    new = ContainerSpec(
        secrets=(replace(token, secret_id="id2", secret_name="token.2"),), configs=(ConfigReference("id4", "site"),)
    )
    assert container_differences(old, new) == [
        "secrets: KEY removed (key)",
        "secrets: /run/secrets/token changed: secret_name token -> token.2",
        "configs: /site added (site)",
    ]
    recreated = ContainerSpec(secrets=(replace(token, secret_id="id2"), old.secrets[1]))
    assert container_differences(old, recreated) == ["secrets: /run/secrets/token changed: secret_id id1 -> id2"]


def test_text_keeps_its_case() -> None:
    old, new = (ServiceSpec(labels={"traefik.tier": value}) for value in ("DB", "db"))
    assert differences(old, new) == ("labels: traefik.tier changed: DB -> db",)


def test_a_dependencys_condition_is_named() -> None:
    new = ServiceSpec(depends_on=(Dependency("shop_db", StartCondition.HEALTHY),))
    assert differences(ServiceSpec(), new) == ("depends_on: none -> service=shop_db condition=healthy",)
