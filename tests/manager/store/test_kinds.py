"""A kind of object is defined by one descriptor: adding a kind changes no other file of the store."""

import subprocess
import sys
from typing import get_args

import pytest

from pyswarm.manager.store.kinds import KINDS, Kind
from pyswarm.proto.model import object_union

WITH_A_KIND_OF_ITS_OWN = """
import asyncio
from operator import attrgetter
from typing import Literal, get_args

from pyswarm.proto.model import object_union, objects
from pyswarm.proto.model.strict import Struct

class Shelf(Struct, frozen=True, omit_defaults=True, tag="shelf"):
    id: str
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    name: str = ""
    location: str = ""

# What one writes into the object model, and into kinds.py.
object_union.Object |= Shelf
from pyswarm.manager.store import kinds
kinds.Kind = Literal[*get_args(kinds.Kind), "shelf"]
kinds.KINDS += (
    kinds.StoredKind(
        "shelf", Shelf, name_of=attrgetter("name"), indexes=(kinds.Index("location", attrgetter("location")),), since=99
    ),
)
# What follows from it within the same file.
kinds.KINDS_BY_NAME["shelf"] = kinds.KIND_OF[Shelf] = kinds.KINDS[-1]

from pyswarm.manager.store import formats
from pyswarm.manager.store.apply import Applied, Entry, Refused, decode_outcome, encode_entry
from pyswarm.manager.store.changes import Create, Delete, Expect, Update
from pyswarm.manager.store.store import Selector, Store

def write(store, *changes):
    index = store.view.version + 1
    return decode_outcome(store.apply(index, encode_entry(Entry("c", index, index, changes))))

async def main():
    store = Store()
    _, kitchen = store.view_and_watch(selectors=[Selector("shelf", "location", "kitchen")])
    _, everything = store.view_and_watch()
    cups, books = Shelf("s1", name="Cups", location="kitchen"), Shelf("s2", location="hall")
    assert write(store, Create(cups), Create(books)) == Applied(1)
    taken = write(store, Create(Shelf("s3", name="cups")))
    assert isinstance(taken, Refused) and "the name 'cups' is taken by shelf s1" in taken.message, taken
    assert isinstance(write(store, Update(Shelf("s2", version=9))), Refused)
    write(store, Update(Shelf("s2", version=1, location="kitchen")), Expect("shelf", "s1", 1))

    seen = store.view
    assert seen.find(Shelf, "s1") == seen.get("shelf", "s1") == seen.named(Shelf, "CUPS")
    assert [shelf.id for shelf in seen.all(Shelf)] == ["s1", "s2"] and seen.count("shelf") == 2
    assert [shelf.id for shelf in seen.found_by(Shelf, "location", "kitchen")] == ["s1", "s2"]
    assert [[e.object.id for e in commit.events] for commit in await kitchen.next_batch()] == [["s1"], ["s2"]]
    assert [len(commit.events) for commit in await everything.next_batch()] == [2, 1]

    other = Store()
    other.restore(9, store.snapshot())
    assert other.digest() == store.digest() != Store().digest()
    assert other.view.found_by(Shelf, "location", "kitchen") == seen.found_by(Shelf, "location", "kitchen")
    write(store, Delete("shelf", "s1"))
    assert store.view.named(Shelf, "cups") is None and store.digest() != other.digest()

    old = Store()
    write(old, Create(objects.Cluster("c")))
    formats.FORMAT = 99
    for change in (Create(Shelf("s1")), Delete("shelf", "s1"), Expect("shelf", "s1", 0)):
        try:
            formats.check_writable([change], old.view)
        except formats.NotUpgradedYet as refused:
            assert "Shelf is not available" in refused.message
        else:
            raise AssertionError(f"{change} would stop managers that do not know shelves")

asyncio.run(main())
"""


@pytest.mark.long
def test_one_descriptor_brings_a_kind_into_writes_indexes_watching_fingerprints_and_snapshots() -> None:
    """In a process of its own: everything is made of the descriptors when the store is imported."""
    done = subprocess.run(
        [sys.executable, "-c", WITH_A_KIND_OF_ITS_OWN], capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 0, done.stderr


def test_kinds_are_those_of_the_object_model_under_their_own_names() -> None:
    assert {kind.record for kind in KINDS} == set(get_args(object_union.Object))
    assert tuple(kind.name for kind in KINDS) == get_args(Kind)
    assert [kind.record.__struct_config__.tag for kind in KINDS] == [kind.name for kind in KINDS]
