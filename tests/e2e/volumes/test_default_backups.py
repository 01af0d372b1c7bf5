"""The cluster's first backup target covers a scoped operator's later project, without any setting."""

from pathlib import Path

import pytest
from lib.projects.project_lab import BUSYBOX, Developer, project_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

PROJECT = f"""
services:
  db:
    image: {BUSYBOX}
    command: [sh, -c, "echo rows > /data/rows; exec httpd -f"]
    stop_grace_period: 1s
    volumes: [data:/data, cache:/cache, /anonymous]
volumes:
  data:
  cache:
    labels:
      com.pyswarm.backup: "off"
"""


def test_later_volumes_are_backed_up_except_previews_and_those_that_opt_out(tmp_path: Path) -> None:
    with project_lab(workers=0) as cluster:
        run, directory = cluster.pyswarm, cluster.lab.directory
        run("volume", "target", "create", f"--key-file={directory}/backup.key", "offsite", f"{directory}/target")
        developer = Developer(cluster, tmp_path / "home", "shop")
        developer.write({"compose.yaml": PROJECT})
        developer.ok("up", "-d", "--name", "shop-pr1", "--no-backups")

        # The managers cannot know that this volume is no directory.
        run("volume", "create", "-o", "type=tmpfs", "-o", "device=tmpfs", "mounted")
        mounts = ("--mount=src=mounted,dst=/mounted", "--mount=src=beside,dst=/beside")
        run("service", "create", "-d", "--stop-grace-period=1s", "--name=other", *mounts, BUSYBOX, "httpd", "-f")
        developer.ok("up", "-d")

        def backed_up() -> list[str]:
            return run("volume", "target", "browse", "offsite", "--format", "{{.Name}}").split()

        cluster.until(lambda: "shop_data" in backed_up() and "beside" in backed_up(), "the first backups", 240)
        cluster.until(lambda: "backup" in run("volume", "history", "shop_data"), "the backup's record", 120)
        (anonymous,) = set(backed_up()) - {"shop_data", "beside", ":cluster"}
        assert anonymous.startswith("shop_")
        assert "anonymous" in anonymous
        assert "Backup" not in run("alerts")

        (backup_id,) = developer.ok("volume", "target", "browse", "offsite", "shop_data", "-q").split()
        developer.ok("volume", "restore-file", "shop_data", backup_id, "rows")
        assert (developer.folder / "rows").read_text() == "rows\n"
        assert "beside" not in developer.ok("volume", "target", "browse", "offsite")
        assert "admin" in developer.fails("volume", "restore", "--yes", "shop_data")
