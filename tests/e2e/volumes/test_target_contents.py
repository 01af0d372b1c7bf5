"""Make a mistake, back up again, remove the volume, and get the data back from the target by name."""

import shlex
from collections.abc import Iterator

import pytest
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab
from lib.volumes.backup_node import weaken_key

from pyswarm.common.restic.repository import repository_password

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=1) as lab:
        cluster = Cluster(lab)
        key_file, target = str(lab.directory / "key"), str(lab.directory / "target")
        shown(cluster, "volume", "target", "create", "--key-file", key_file, "nas", target)
        speed_up(cluster, "cluster")
        yield cluster


def speed_up(cluster: Cluster, pattern: str) -> None:
    """Spare each restic process the derivation of this repository's key."""
    target, key = cluster.lab.directory / "target", (cluster.lab.directory / "key").read_text().strip()
    (repository,) = target.glob(pattern)
    weaken_key(repository, repository_password(key, str(repository.relative_to(target))))


def shown(cluster: Cluster, *command: str) -> str:
    """Return what the command prints, standard output first."""
    done = cluster.lab.host("m1").run("pyswarm", *command, timeout_seconds=240)
    print(f"$ pyswarm {' '.join(command)}\n{done.stderr}{done.stdout}")
    return done.stdout + done.stderr


def start(cluster: Cluster, name: str, driver: str) -> None:
    mount = f"source={name},target=/data" + ",volume-driver=cluster" * (driver == "cluster")
    options = ("--stop-grace-period", "1s", "--update-monitor", "1s", "--constraint", "node.role==worker")
    cluster.pyswarm("service", "create", "--name", name, *options, "--mount", mount, cluster.web_image("1"))


def back_up_twice(cluster: Cluster, name: str) -> str:
    """Return the id of the backup that has the file `rows`. A later one lacks it."""
    cluster.pyswarm("service", "exec", name, "sh", "-c", "echo good > /data/rows")
    shown(cluster, "volume", "backup", name)
    speed_up(cluster, f"volumes/{name}-*")
    cluster.pyswarm("service", "exec", name, "rm", "/data/rows")
    shown(cluster, "volume", "backup", name)
    _, first = shown(cluster, "volume", "target", "browse", "-q", "nas", name).split()
    return first


def stop(cluster: Cluster, name: str) -> None:
    cluster.pyswarm("service", "rm", name)
    cluster.until(lambda: not cluster.containers(cluster.lab.host("w1")), "the task to stop")


def on_a_terminal(cluster: Cluster, shell: str, line: str, *, answer: str) -> str:
    command = f"echo {answer} | script -qec {shlex.quote(f'{shell} {shlex.quote(line)}')} /dev/null"
    output = cluster.lab.host("m1").run("sh", "-c", command, check=False, timeout_seconds=60).stdout
    print(f"$ {line}\n{output}")
    return output


def test_a_removed_cluster_volume_comes_back_from_its_protected_backup(cluster: Cluster) -> None:
    start(cluster, "shop", "cluster")
    good = back_up_twice(cluster, "shop")
    shown(cluster, "volume", "protect", "shop", good)
    shown(cluster, "volume", "update", "--backup", "nas", "--backup-keep", "last=1", "shop")
    cluster.until(lambda: len(cluster.pyswarm("volume", "history", "-q", "shop").split()) == 3, "a scheduled one", 120)
    assert "protected" in shown(cluster, "volume", "history", "shop")
    assert "rows" in shown(cluster, "volume", "target", "browse", "nas", "shop", good)
    assert shown(cluster, "volume", "restore-file", "shop", good, "rows", "-") == "good\n"

    stop(cluster, "shop")
    assert "Continue?" in on_a_terminal(cluster, "bash --norc -ic", "pyswarm volume rm shop; true", answer="n")
    assert cluster.pyswarm("volume", "ls", "--cluster", "-q") == "shop\n"
    from_script = on_a_terminal(cluster, "bash -c", "pyswarm volume rm shop; true", answer="n")
    assert "permanently deletes" in from_script
    assert "Continue?" not in from_script
    cluster.until(lambda: not cluster.pyswarm("volume", "ls", "--cluster", "-q"), "the volume to be deleted")

    assert "volume target restore" in cluster.refused("volume", "restore", "shop", on="m1")
    assert "removed" in shown(cluster, "volume", "target", "browse", "nas")
    assert "protected" in shown(cluster, "volume", "target", "browse", "nas", "shop")
    shown(cluster, "volume", "target", "restore", "--to", "w1", "nas", "shop", good)
    start(cluster, "shop", "cluster")
    assert cluster.pyswarm("service", "exec", "shop", "cat", "/data/rows") == "good\n"

    cluster.pyswarm("service", "exec", "shop", "rm", "/data/rows")
    assert "--replace" in cluster.refused("volume", "target", "restore", "nas", "shop", good, on="m1")
    assert "is kept" in shown(cluster, "volume", "target", "restore", "--replace", "nas", "shop", good)
    cluster.until(lambda: cluster.pyswarm("service", "exec", "shop", "cat", "/data/rows") == "good\n", "the rows")
    stop(cluster, "shop")


def test_a_forgotten_local_volume_is_restored_under_a_new_name(cluster: Cluster) -> None:
    start(cluster, "wiki", "local")
    good = back_up_twice(cluster, "wiki")
    stop(cluster, "wiki")
    shown(cluster, "volume", "forget", "wiki")
    shown(cluster, "volume", "target", "restore", "--as", "wiki2", "--to", "w1", "nas", "wiki", good)
    start(cluster, "wiki2", "local")
    assert cluster.pyswarm("service", "exec", "wiki2", "cat", "/data/rows") == "good\n"
    stop(cluster, "wiki2")


def test_the_clusters_own_backups_are_listed_and_protected(cluster: Cluster) -> None:
    first = cluster.pyswarm("volume", "target", "browse", "-q", "nas", ":cluster").split()[-1]
    shown(cluster, "volume", "protect", ":cluster", first)
    shown(cluster, "volume", "target", "resume", "nas")
    assert "protected" in shown(cluster, "volume", "target", "browse", "nas", ":cluster").splitlines()[-1]
    assert "backup.protect" in shown(cluster, "audit")
