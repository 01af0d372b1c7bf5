"""The running digest: always what a walk over all objects would give, at the cost of what changes."""

import pytest
from lib.specs.builders import a_node, a_service, a_task
from msgspec import defstruct
from msgspec.structs import replace

from pyswarm.manager.store import checkpoints
from pyswarm.manager.store import digest as subject
from pyswarm.manager.store import store as stores
from pyswarm.manager.store.apply import EMPTY, Entry, State, apply_entry, encode_entry, state_digest, state_objects
from pyswarm.manager.store.changes import Change, Create, Delete, Update
from pyswarm.manager.store.digest import tally
from pyswarm.manager.store.store import Store
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.spec import SecretSpec


def after(state: State, *entries: tuple[Change, ...]) -> State:
    for changes in entries:
        index = state.view.version + 1
        state, _, _ = apply_entry(state, index, encode_entry(Entry("c", index, index, changes)))
    return state


def test_the_digest_is_kept_true_through_creates_updates_deletes_and_refusals() -> None:
    entries: tuple[tuple[Change, ...], ...] = (
        (Create(a_node("n1")), Create(a_task("t1")), Create(a_task("t2"))),
        (Update(a_task("t1", version=1, node="n1")), Delete("task", "t2")),
        (Update(a_task("t1", version=1, node="n9")),),  # refused
        (Delete("node", "n1"), Create(a_service("web"))),
    )
    store = Store()
    for changes in entries:
        write(store, *changes)
    state = after(EMPTY, *entries)
    assert tally(state_objects(state)) != 0
    assert store.digest() == state_digest(state)


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(a_task("t2"), id="the id"),
        pytest.param(replace(a_task("t1"), version=9), id="the version"),
        pytest.param(replace(a_task("t1"), why="because"), id="the content"),
        pytest.param(a_node("t1"), id="the kind"),
    ],
)
def test_objects_that_differ_in_one_thing_have_different_tallies(other: Object) -> None:
    assert tally([a_task("t1")]) != tally([other])


def test_the_order_of_labels_is_no_difference() -> None:
    one = Secret("s", spec=SecretSpec("key", {"a": "1", "b": "2"}, b"K"))
    other = Secret("s", spec=SecretSpec("key", {"b": "2", "a": "1"}, b"K"))
    assert tally([one]) == tally([other])


class Fingerprints:
    """Counts what fingerprints are taken of."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.taken: list[str] = []
        self._fingerprint = subject.fingerprint
        monkeypatch.setattr(subject, "fingerprint", self._take)

    def _take(self, object: Object) -> int:
        self.taken.append(object.id)
        return self._fingerprint(object)


def write(store: Store, *changes: Change) -> None:
    index = store.view.version + 1
    store.apply(index, encode_entry(Entry("c", index, index, changes)))


def test_applying_takes_no_fingerprints_and_the_digest_only_those_of_what_changed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = Store()
    fingerprints = Fingerprints(monkeypatch)
    write(store, *(Create(a_task(f"t{n}")) for n in range(500)))
    assert fingerprints.taken == []
    store.digest()
    fingerprints.taken.clear()
    for version in range(1, 7):
        write(store, Update(a_task("t7", version=version)))
    store.digest()
    assert fingerprints.taken == ["t7", "t7"], "as it was, and as it is"


def test_an_object_is_hashed_once_for_a_checkpoint_however_many_batches_lie_between_its_changes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(checkpoints, "CHECKPOINT_VERSIONS", 4)
    monkeypatch.setattr(stores, "TALLY_BATCH_SIZE", 2)
    store = Store()
    fingerprints = Fingerprints(monkeypatch)
    ids = [f"t{n}" for n in range(5)]
    write(store, *(Create(a_task(id)) for id in ids))
    for version in range(1, 4):
        write(store, *(Update(a_task(id, version=version)) for id in ids))
    assert store.prepare_checkpoints()
    assert len(fingerprints.taken) == 2
    assert [checkpoint.version for checkpoint in store.checkpoints()] == [4]
    assert sorted(fingerprints.taken) == ids


def test_however_much_changes_between_checkpoints_little_waits_to_be_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "UNHASHED_MAX", 100)
    store = Store()
    fingerprints = Fingerprints(monkeypatch)
    for start in range(0, 1000, 10):
        write(store, *(Create(a_task(f"t{n}")) for n in range(start, start + 10)))
    assert len(fingerprints.taken) >= 900
    assert store.digest() == state_digest(
        after(
            EMPTY, *(tuple(Create(a_task(f"t{n}")) for n in range(start, start + 10)) for start in range(0, 1000, 10))
        )
    )


def test_a_checkpoint_is_of_its_version_whatever_came_before_it_was_made(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoints, "CHECKPOINT_VERSIONS", 2)
    monkeypatch.setattr(stores, "TALLY_BATCH_SIZE", 1)
    store = Store()
    digests: list[str] = []
    state = EMPTY
    for version in range(5):
        changes = (Create(a_task(f"t{version}")), *([Update(a_task("t0", version=version))] if version else []))
        write(store, *changes)
        state = after(state, changes)
        digests.append(state_digest(state))
    assert store.prepare_checkpoints()
    assert [(c.version, c.digest) for c in store.checkpoints()] == [(2, digests[1]), (4, digests[3])]


def test_the_schema_hash_ignores_docstrings_but_not_fields_named_description(monkeypatch: pytest.MonkeyPatch) -> None:
    def hash_of(docstring: str, description_type: type) -> str:
        record = defstruct("Record", [("description", description_type)], namespace={"__doc__": docstring})
        monkeypatch.setattr(subject, "Change", record)
        return subject.schema_hash.__wrapped__()

    assert hash_of("One wording.", str) == hash_of("Another wording.", str) != hash_of("One wording.", int)
