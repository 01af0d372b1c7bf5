"""What `volume rm` says before it removes a cluster volume."""

from lib.volumes.backup_samples import NOW, SHOP_DATA, cluster_report
from msgspec.structs import replace

from pyswarm.cli.view.volumes.cluster_volumes import removal_notice
from pyswarm.common.docker_api.cluster_volume_json import ClusterVolumeInfo
from pyswarm.proto.model.volumes import ClusterVolume

READY = cluster_report("orders", "ready", used_bytes=3_000_000)


def notice(**fields: object) -> str:
    assert READY.cluster_status is not None
    return removal_notice(ClusterVolumeInfo(replace(READY.volume, **fields), READY.cluster_status), now=NOW)


def test_the_notice_names_what_is_lost_and_how_to_get_the_backup_back() -> None:
    assert notice().endswith("permanently deletes its data (3MB), snapshots. It has no backup.")
    assert "9 hours ago, and stays: `pyswarm volume target restore offsite orders 4f1c" in notice(
        backups=SHOP_DATA.backups
    )


def test_there_is_no_notice_for_a_volume_without_data_or_one_that_cannot_be_removed() -> None:
    assert notice(cluster=ClusterVolume()) == ""
    in_use = cluster_report("photos", "in use", services=["gallery"]).cluster_info
    assert in_use is not None
    assert removal_notice(in_use, now=NOW) == ""
