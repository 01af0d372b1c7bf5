"""All kinds of saved data make one list."""

from lib.specs.builders import a_node
from lib.volumes.backup_samples import SHOP_DATA, cluster_report
from msgspec.structs import replace

from pyswarm.cli.library.volumes.saved_data import saved_files, saved_volumes
from pyswarm.proto.model.volumes import CopyState, PointMark, PointPurpose, VolumeCopy
from pyswarm.proto.v1.kept_files_pb2 import KeptFileSet


def with_copy(name: str, copy_id: str, **fields: object):
    copy = VolumeCopy(copy_id, "id-w1", "w1", CopyState.RETAINED, size_bytes=5)
    return replace(SHOP_DATA, name=name, backups=(), copies=(replace(copy, **fields),))


def test_copies_snapshots_and_backups_are_listed_together():
    items = saved_volumes([SHOP_DATA, cluster_report("orders", "in use").volume])
    assert [(item.kind, item.content, item.location) for item in items] == [
        ("snapshot", "orders", "w1"),
        ("copy", "shop_data", "w2"),
        ("backup", "shop_data", "offsite"),
    ]


def test_the_parts_of_a_restore_point_are_one_entry():
    mark = PointMark("p1", "my_shop", 4, expires_at=99.0)
    (point,) = saved_volumes([with_copy("my_shop_db", "c1", point=mark), with_copy("media", "c2", point=mark)])
    assert (point.id, point.kind, point.release, point.expires_at) == ("p1", "restore point", 4, 99.0)
    assert (point.content, point.size_bytes, point.location) == ("media, my_shop_db", 10, "w1")
    assert [volume.id for volume in point.volumes] == ["c2", "c1"]
    assert (point.belongs_to("my_shop"), point.belongs_to("shop")) == (True, False)


def test_what_cannot_be_brought_back_is_left_out():
    guard = with_copy("shop_db", "c1", point=PointMark("p1", "shop", purpose=PointPurpose.CONVERSION.value))
    assert saved_volumes([guard, with_copy("shop_db", "c2", state=CopyState.DISCARDING)]) == []


def test_the_files_of_a_crash_loop_say_how_long_their_task_ran():
    files = KeptFileSet(id="k1", service="shop_web", target="/app", reason="abandoned", paths=["a.db"], count=1)
    files.run_seconds = 7200
    item = saved_files(a_node("w1"), files)
    assert item.content == "a.db in shop_web:/app"
    assert item.origin == "written outside volumes by a task that ran for 2 hours"
