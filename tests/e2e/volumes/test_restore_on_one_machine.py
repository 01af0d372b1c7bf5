"""Restore a cluster on one machine that is like none of its nodes, by running the commands that are printed."""

import re
import shlex
import shutil

import pytest
from lib.images.debian_image import push_to_lab
from lib.projects.project_lab import BUSYBOX
from lib.runtime.own_node import busybox_image
from lib.volumes.sync_lab import sync_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

SYNC_MOUNT = "src=pg,dst=/data,volume-driver=cluster,volume-opt=standby=sync,volume-opt=limit-bytes=512M"


def test_a_half_full_synchronous_volume_is_restored_in_place_and_then_on_one_machine_without_drbd() -> None:
    with sync_lab(managers=1, workers=2) as cluster:
        lab = cluster.lab
        target, key_file, folder = (lab.directory / name for name in ("target", "backup.key", "conf"))

        def run(command: str) -> str:
            done = next(iter(lab.hosts.values())).run(
                "pyswarm", *shlex.split(command), timeout_seconds=180, check=False
            )
            print(f"$ pyswarm {command}\n{done.stderr}{done.stdout}")
            assert done.returncode == 0
            return done.stderr + done.stdout

        def wait_for(**replicas: int) -> None:
            for name, count in replicas.items():
                cluster.until(lambda name=name, count=count: len(cluster.running(name)) == count, name, 90)

        def wait_for_standby() -> None:
            cluster.until(lambda: "in sync" in cluster.pyswarm("volume", "ls", "--cluster"), "the standby", 120)

        push_to_lab(lab, busybox_image(), "busybox:1")
        folder.mkdir()
        for worker in ("w1", "w2"):
            run(f"node update --label-add disk=ssd {worker}")
        for options in (
            f"db --constraint node.labels.disk==ssd --mount {SYNC_MOUNT}",
            "wiki --constraint node.hostname==w1 --constraint node.role==worker --mount src=pages,dst=/data",
            "web --replicas 2 --replicas-max-per-node 1",
            "apart --replicas 2 --affinity service!=apart",
            "large --reserve-memory 900G",
            "agent --mode global --constraint node.role==worker",
            f"conf --mount type=bind,src={folder},dst=/conf,readonly",
        ):
            run(f"service create -d --stop-grace-period 1s --name {options} {BUSYBOX} httpd -f")
        wait_for(db=1, wiki=1, conf=1)
        wait_for_standby()
        run("service exec db sh -c 'dd if=/dev/urandom of=/data/rows bs=1M count=280; md5sum /data/rows > /data/sum'")
        run("service exec wiki sh -c 'echo hello > /data/page'")
        run(f"volume target create --key-file {key_file} offsite {target}")
        for volume in ("pg", "pages"):
            run(f"volume update --backup offsite {volume}")
            run(f"volume backup {volume}")

        run("service exec db sh -c 'echo later > /data/sum'")
        output = run("volume restore --yes pg")
        assert "restored into a new device" in output
        wait_for(db=1)
        run("service exec db md5sum -c /data/sum")
        wait_for_standby()
        (replaced_id,) = re.findall(r"data rm (\w+)", output)
        run(f"volume restore --yes pg {replaced_id}")
        wait_for(db=1)
        assert "later" in run("service exec db cat /data/sum")
        run("volume target resume offsite")  # backs up the cluster's state at once

        cluster.cut_power(*lab.hosts)
        lab.set_hosts(["m2"])
        shutil.rmtree(folder)
        lab.boot("m2")
        lab.wait_for_supervisors()
        run(f"restore --target {target} --key-file {key_file}")
        run("node rm --force w1 w2")
        output = run("volume restore --all-lost --yes")
        assert "volume pg will have one copy only" in output
        assert f"Check host path {folder} on node m2" in output
        folder.mkdir()
        fixes = r"`pyswarm (node update --label-add|service update --(?:constraint|affinity|re\w+)-)([^`]*)`"
        for start, rest in re.findall(fixes, output):
            run(start + rest + " -d" * start.startswith("service"))
        wait_for(db=1, wiki=1, web=2, apart=2, large=1, agent=1, conf=1)
        run("service exec db md5sum -c /data/sum")
        assert "hello" in run("service exec wiki cat /data/page")
        run("volume ls --cluster")
        assert "service db" not in run("volume restore --all-lost")
