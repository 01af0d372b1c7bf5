"""Which registry logins a service keeps, and which are tried for an image."""

import pytest
from immutables import Map
from lib.managers.features import update_service
from lib.specs.builders import a_cluster, a_revision, a_service, a_service_spec, a_task
from msgspec.structs import replace

from pyswarm.common.values.logins import password_login
from pyswarm.manager.api.control.registry_logins import LOGIN_BYTES_MAX, logins_in
from pyswarm.manager.api.public import public
from pyswarm.manager.core.operations.registry_logins import (
    CLUSTER_LOGINS_MAX,
    logins_for,
    set_cluster_login,
    with_service_logins,
)
from pyswarm.manager.store.apply import State
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.snapshot_codec import decode_state_chunks, encode_state_chunks
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument, ResourceExhausted
from pyswarm.proto.model.logins import Login, StoredLogin
from pyswarm.proto.model.objects import STACK_LABEL, Service
from pyswarm.proto.model.spec import OneOff
from pyswarm.proto.v1 import runtime_pb2, types_pb2

OLD, NEW, SHARED = (password_login("me", password) for password in ("old", "new", "shared"))
CLUSTER = a_cluster()
WEB = replace(a_service(image="a.test/web:1"), logins=(StoredLogin("a.test", "web", OLD),))
START = Snapshot.of(CLUSTER, WEB, a_revision(WEB), version=1)


def updated(snapshot: Snapshot, image: str, *, rollback: bool = False, login: Login | None = None) -> Snapshot:
    logins = {image.partition("/")[0]: login} if login else {}
    plan = update_service(snapshot, "web", 0, a_service_spec(image=image), rollback=rollback, has_login=bool(logins))
    plan = with_service_logins(snapshot, plan, ["web"], logins, now=snapshot.version)
    return snapshot.with_changes(plan.changes, version=snapshot.version + 1)


def web(snapshot: Snapshot) -> Service:
    service = snapshot.service("web")
    assert service is not None
    return service


def tried(snapshot: Snapshot, image: str = "") -> tuple[Login, ...]:
    return logins_for(snapshot, image or web(snapshot).spec.task_template.container_spec.image, [web(snapshot)])


def test_a_login_survives_an_update_without_one_and_a_rollback() -> None:
    snapshot = updated(START, "a.test/other:2")
    assert tried(snapshot) == (OLD,)
    assert tried(updated(snapshot, "", rollback=True)) == (OLD,)


def test_a_login_is_never_tried_at_another_registry() -> None:
    snapshot = updated(START, "b.test/web:1")
    assert tried(snapshot) == ()
    assert tried(snapshot, "a.test:5000/web:1") == ()
    assert tried(updated(snapshot, "", rollback=True)) == (OLD,)


def test_replacing_a_login_changes_neither_revision_nor_previous_spec() -> None:
    before = updated(START, "a.test/web:2")
    after = updated(before, "a.test/web:2", login=NEW)
    assert [stored.login for stored in web(after).logins] == [NEW]
    assert replace(web(after), logins=(), version=0) == replace(web(before), logins=(), version=0)
    assert web(updated(after, "a.test/web:2", login=NEW)).version == web(after).version


def test_a_rollback_to_another_repository_tries_its_own_login_first() -> None:
    snapshot = updated(START, "a.test/other:1", login=NEW)
    assert tried(snapshot) == (NEW,)
    assert tried(updated(snapshot, "", rollback=True)) == (OLD, NEW)


@pytest.mark.parametrize("has_old_task", [False, True])
def test_a_login_is_dropped_once_no_spec_and_no_task_needs_it(has_old_task: bool) -> None:
    snapshot = START.with_changes([Create(a_task(service=WEB))] * has_old_task, version=2)
    snapshot = updated(updated(snapshot, "b.test/web:1"), "b.test/web:2")
    assert bool(web(snapshot).logins) == has_old_task


def test_the_clusters_login_is_tried_after_the_services() -> None:
    snapshot = START.with_changes(set_cluster_login(CLUSTER, "a.test", SHARED, now=1).changes, version=2)
    assert tried(snapshot) == (OLD, SHARED)
    assert logins_for(snapshot, "a.test/db", []) == (SHARED,)


def test_the_number_of_cluster_logins_is_limited_but_one_can_always_be_replaced() -> None:
    full = replace(CLUSTER, logins=tuple(StoredLogin(f"r{n}.test", login=OLD) for n in range(CLUSTER_LOGINS_MAX)))
    assert set_cluster_login(full, "r0.test", NEW, now=1).changes
    with pytest.raises(ResourceExhausted, match="logout --cluster"):
        set_cluster_login(full, "more.test", NEW, now=1)


def test_logins_are_in_backups_but_in_no_message_or_log() -> None:
    cluster = replace(CLUSTER, logins=WEB.logins)
    chunks = encode_state_chunks(State(Snapshot.of(cluster, WEB, version=1), Map()))
    restored = decode_state_chunks(1, chunks).view
    assert (restored.cluster, web(restored)) == (cluster, WEB)
    messages = to_message(WEB, types_pb2.Service), to_message(cluster, types_pb2.Cluster)
    assert OLD.password not in repr((*messages, WEB, cluster))
    assert public(WEB).logins == ()


@pytest.mark.parametrize(
    ("registry", "password", "cause"),
    [
        ("a.test", "", "is empty"),
        ("a.test", "hunter2\r\nX: y", "invalid characters"),
        pytest.param("a.test", "hunter2" * LOGIN_BYTES_MAX, "more than", id="too large"),
        ("nodot", "hunter2", "invalid registry"),
        ("https://me:hunter2@a.test", "x", "invalid registry"),
        ("", "hunter2", "invalid registry"),
    ],
)
def test_an_invalid_login_is_refused_without_quoting_it(registry: str, password: str, cause: str) -> None:
    with pytest.raises(InvalidArgument, match=cause) as raised:
        logins_in({registry: runtime_pb2.RegistryLogin(password=password)})
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("image", "stack", "logins"), [("a.test/web:1", "", (OLD,)), ("a.test/other:1", "", ()), ("a.test/web:1", "b", ())]
)
def test_a_one_off_job_pulls_its_services_image_with_that_services_login(
    image: str, stack: str, logins: tuple[Login, ...]
) -> None:
    spec = a_service_spec("job", image=image, labels={STACK_LABEL: stack} if stack else {})
    job = a_service("job", spec=replace(spec, task_template=replace(spec.task_template, one_off=OneOff("web"))))
    assert logins_for(START, image, [job]) == logins
