"""Which objects and events a scoped user sees, and which of their fields, one kind at a time."""

from typing import Any

import pytest
from lib.managers.access_api import in_stack, label_of
from lib.specs.builders import a_cluster, a_network, a_revision, a_service, a_task
from lib.specs.elevated import container, template, volume
from msgspec.structs import replace

from pyswarm.common.specs.storage.image_mounts import SEED_DIGEST_LABEL
from pyswarm.manager.api.access import redaction
from pyswarm.manager.api.access import rights as rights_module
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.access.view import EventFilter, view_of
from pyswarm.manager.core.references.proxy_network import PROXY_NETWORK
from pyswarm.manager.hidden_names import VOLUME_ERROR
from pyswarm.manager.store.conflict import Conflict
from pyswarm.manager.store.kinds import KIND_OF
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.transition import Event
from pyswarm.proto.errors import NotFound
from pyswarm.proto.model.objects import (
    AsSent,
    Attachment,
    ClusterImage,
    RootCA,
    RootRotation,
    Scale,
    Secret,
    TaskStatus,
)
from pyswarm.proto.model.reasons import StateReason
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import (
    LogDriver,
    SecretSpec,
    VolumeSpec,
)
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import (
    BackupStatus,
    BackupTarget,
    ClusterVolume,
    JobRetry,
    ManagedVolume,
    OperationVolume,
    VolumeOperation,
)

SCOPE = Scope(("shop",), ("shared",))
HIDDEN = redaction.HIDDEN


def objects_of(stack: str) -> list[Any]:
    name, labels = f"{stack}_web", label_of(stack)
    service = a_service(name, spec=in_stack(name))
    removed = a_service(f"{stack}_old", spec=container(labels=labels)(in_stack(f"{stack}_old")))
    return [
        *(service, a_revision(service), a_task(f"{stack} task", service=service), Scale(name), Stack(stack)),
        *(a_revision(removed), a_task(f"{stack} old task", service=removed)),
        *(Secret(name, spec=SecretSpec(name, labels)), a_network(f"{stack}_net", labels=labels)),
        Attachment(stack, network_id=f"{stack}_net", container_id=f"{stack} task"),
        ManagedVolume(stack, name=f"{stack}_data"),
    ]


OWN, FOREIGN = objects_of("shop"), objects_of("blog")
SNAPSHOT = Snapshot.of(*OWN, *FOREIGN)


def visible(snapshot: Snapshot, *objects: Any) -> list[Any]:
    view = view_of(snapshot, Rights(UserRole.OPERATOR, SCOPE))
    return [each for each in objects if view.get(KIND_OF[type(each)].name, each.id)]


def event(subject: Any, action: Any = "update", old: Any = None) -> Event:
    return Event(action, KIND_OF[type(subject)].name, subject, old)


def test_a_scoped_user_sees_all_objects_of_its_stack_and_none_of_another() -> None:
    assert visible(SNAPSHOT, *OWN, *FOREIGN) == OWN
    events = EventFilter(SCOPE).visible([event(each) for each in (*OWN, *FOREIGN)], SNAPSHOT)
    assert [each.object for each in events] == OWN


@pytest.mark.parametrize(("name", "stack"), [("shop_old", "blog"), ("blog_old", "shop")])
def test_a_removed_services_revision_needs_both_the_name_and_the_label(name: str, stack: str) -> None:
    revision = a_revision(a_service(name, spec=container(labels=label_of(stack))(in_stack(name))))
    assert visible(Snapshot.of(revision), revision) == []


def test_images_are_visible_if_they_are_the_stacks_or_its_services_use_them() -> None:
    services = [
        a_service(image, spec=in_stack(f"shop_{image}", image=image)) for image in ("pinned", "base", "blog_web")
    ]
    own = [ClusterImage("own", stack="shop"), ClusterImage("pinned", stack="blog"), ClusterImage("1", name="base")]
    others = [ClusterImage("2", name="blog_web", stack="blog"), ClusterImage("3", name="unused")]
    assert visible(Snapshot.of(*services, *own, *others), *own, *others) == own


@pytest.mark.parametrize(("network", "task"), [("blog_net", "shop task"), ("shop_net", "blog task")])
def test_an_attachments_event_needs_both_its_network_and_its_task(network: str, task: str) -> None:
    assert not EventFilter(SCOPE).visible([event(Attachment("a", network_id=network, container_id=task))], SNAPSHOT)


def test_a_service_that_moves_into_the_scope_comes_without_its_past() -> None:
    events = EventFilter(SCOPE).visible([event(OWN[0], old=FOREIGN[0]), event(OWN[0], old=OWN[0])], SNAPSHOT)
    assert [each.old for each in events] == [None, OWN[0]]


@pytest.mark.parametrize(
    ("earlier", "is_visible"),
    [
        (event(OWN[0], "delete"), True),
        (event(OWN[1], "delete"), True),
        (event(OWN[2]), True),
        (event(OWN[0]), False),
        (event(replace(OWN[0], spec=FOREIGN[0].spec), "delete"), False),
        (event(FOREIGN[1], "delete"), False),
    ],
)
def test_the_last_event_of_a_task_is_visible_if_its_service_was(earlier: Event, is_visible: bool) -> None:
    events = EventFilter(SCOPE)
    events.visible([earlier], SNAPSHOT)
    tasks = events.visible([event(OWN[2], "delete"), event(FOREIGN[2], "delete")], Snapshot.of())
    assert [each.object for each in tasks] == [OWN[2]] * is_visible


def test_the_tasks_of_a_service_that_has_left_the_scope_are_no_longer_visible() -> None:
    events = EventFilter(SCOPE)
    assert events.visible([event(OWN[2])], SNAPSHOT)
    assert not events.visible([event(OWN[2])], Snapshot.of(replace(OWN[0], spec=FOREIGN[0].spec)))


def test_keys_and_tokens_are_hidden_from_operators_but_a_rotations_progress_is_not() -> None:
    rotation = RootRotation(certificate_pem="new")
    root_ca = RootCA(certificate_pem="old", key_pem="key", rotation=replace(rotation, key_pem="key"))
    cluster = redaction.redact(replace(a_cluster(), root_ca=root_ca), UserRole.OPERATOR, None)
    assert cluster.root_ca == RootCA(certificate_pem="old", rotation=rotation)
    assert redaction.redact(BackupTarget("t", key="key"), UserRole.OPERATOR, None) == BackupTarget("t")


@pytest.mark.parametrize(("driver", "shown"), [("", {"type"}), ("sshfs", set()), ("cluster", {"type", "o"})])
def test_a_viewer_sees_only_the_options_that_hold_no_password(driver: str, shown: set[str]) -> None:
    spec = volume(volume=VolumeSpec(driver, {"type": "cifs", "o": "password"}))(in_stack("shop_web"))
    spec = template(log_driver=LogDriver("splunk", {"tag": "web", "splunk-token": "password"}))(spec)
    redacted = redaction.redact(a_service(spec=spec), UserRole.VIEWER, None).spec.task_template
    (mount,) = redacted.container_spec.mounts
    assert {name for name, text in mount.volume.options.items() if text != HIDDEN} == shown
    assert (mount.volume.labels, redacted.log_driver.options) == ({}, {"tag": "web", "splunk-token": HIDDEN})


def test_a_shared_network_loses_only_its_stack_label() -> None:
    shared = redaction.redact(a_network("shared", labels=label_of("blog") | {"a": "b"}), UserRole.OPERATOR, SCOPE)
    own = a_network("shop_net", labels=label_of("shop"))
    assert (shared.spec.labels, redaction.redact(own, UserRole.OPERATOR, SCOPE)) == ({"a": "b"}, own)


@pytest.mark.parametrize(("error", "shown"), [("", ""), ("blog_data is broken", VOLUME_ERROR)])
def test_a_volumes_errors_are_replaced_because_they_may_name_other_volumes(error: str, shown: str) -> None:
    def records(text: str, *names: str) -> list[Any]:
        retry, cluster = JobRetry(error=text), ClusterVolume(pool_error=text, snapshot_error=text)
        return [
            ManagedVolume("v1", status=BackupStatus(error=text), verify_error=text, unseal_retry=retry),
            ManagedVolume("v2", cluster=cluster),
            VolumeOperation("op", volumes=tuple(OperationVolume(name=name) for name in names), error=text),
        ]

    redacted = [redaction.redact(each, UserRole.OPERATOR, SCOPE) for each in records(error, "shop_data", "blog_data")]
    assert redacted == records(shown, "shop_data")


def test_a_reason_of_a_later_release_is_dropped_with_its_arguments() -> None:
    task = replace(a_task(), stop_reason=StateReason("unknown", {"other": "blog_web"}))
    assert redaction.redact(task, UserRole.OPERATOR, SCOPE).stop_reason is None


def test_the_names_of_stacks_and_shared_networks_stay_in_messages() -> None:
    names = ("shop_web", "shop", "shared", "blog")
    assert [redaction.is_visible(name, SCOPE) for name in names] == [True, True, True, False]


@pytest.mark.parametrize(
    ("kind", "expected", "is_hidden"), [("service", 0, True), ("service", 3, False), ("secret", 0, False)]
)
def test_a_conflict_hides_only_the_id_of_a_service_that_has_taken_the_name(
    kind: Any, expected: int, is_hidden: bool
) -> None:
    error = Conflict(kind, "id123", expected=expected, found=4)
    redaction.mask_error(error, SCOPE)
    assert ("id123" not in error.message) == is_hidden


def test_a_running_services_revision_is_visible_by_the_services_label_alone() -> None:
    service = a_service("legacy", labels=label_of("shop"))
    assert visible(Snapshot.of(service, a_revision(service)), a_revision(service))


def test_a_viewer_does_not_see_the_digest_of_a_volumes_first_content() -> None:
    record = ManagedVolume("v1", cluster=ClusterVolume(labels={SEED_DIGEST_LABEL: "digest"}))
    assert redaction.redact(record, UserRole.VIEWER, None).cluster.labels == {SEED_DIGEST_LABEL: HIDDEN}


def test_a_tasks_message_does_not_become_its_error() -> None:
    task = replace(a_task(), status=TaskStatus(message="started"))
    assert redaction.redact(task, UserRole.OPERATOR, SCOPE) == task


def test_only_a_scope_hides_names_and_only_an_admin_sees_keys() -> None:
    text, unscoped = "published by service blog_web", Rights(UserRole.OPERATOR)
    task, target = a_task(err=text), BackupTarget("t", key="key")
    assert (unscoped.mask(text), unscoped.redact(task), UNRESTRICTED.redact(target)) == (text, task, target)
    assert rights_module.storable_as_sent(UNRESTRICTED, AsSent(kept=b"field")).kept == b"field"


@pytest.mark.parametrize(
    ("scope", "remedy", "is_kept"), [(SCOPE, "Retry.", True), (SCOPE, HIDDEN, False), (None, HIDDEN, True)]
)
def test_a_remedy_is_replaced_only_if_a_scoped_user_could_not_follow_it(scope: Any, remedy: str, is_kept: bool) -> None:
    with pytest.raises(NotFound) as raised, Rights(UserRole.OPERATOR, scope).masking_errors():
        raise NotFound("missing", remedy=remedy)
    assert (raised.value.remedy == remedy) == is_kept


def test_nobody_sees_the_network_that_the_managers_add_for_routes() -> None:
    stored = a_service(spec=template(networks=(PROXY_NETWORK,))(in_stack("shop_web")))
    assert UNRESTRICTED.redact(stored).spec == in_stack("shop_web")
