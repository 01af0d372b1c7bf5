"""`deploy stop`, `start` and `up --replace` on real daemons, with the features that must survive them."""

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner
from lib.cloud.stoppable_lab import StoppableLab
from lib.labs.cluster import Cluster
from lib.labs.startup import new_lab
from lib.routes.route_lab import RouteLab
from lib.volumes.volume_lab import wait_for_standby

from pyswarm.cli.main import cli
from pyswarm.deploy.machines import lab as provider

pytestmark = [pytest.mark.cloud, pytest.mark.e2e, pytest.mark.timeout(900)]

URL = "https://shop.test/"


@dataclass
class Shop:
    """Three autolocked managers and two workers, with a route, a volume with a standby, and a scoped user."""

    cluster: Cluster
    routes: RouteLab
    unlock_key: str
    unbootable: set[str]

    def pyswarm(self, line: str) -> str:
        return self.cluster.pyswarm(*line.split(), on="m1", timeout_seconds=120).strip()

    def update_state(self) -> str:
        return str(json.loads(self.pyswarm("service inspect web"))[0]["UpdateStatus"]["State"])

    def database_host(self) -> str:
        (replica,) = self.cluster.running("db")
        return replica.host


def deploy(line: str, *, input: str = "", status: int = 0) -> str:
    result = CliRunner().invoke(cli, ["deploy", *line.split()], input=input, catch_exceptions=False)
    print(f"$ pyswarm deploy {line}\n{result.output}")
    assert result.exit_code == status
    return result.output


@pytest.fixture
def shop(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Shop]:
    unbootable: set[str] = set()
    with new_lab(managers=3, workers=2) as lab:
        monkeypatch.setenv("PYSWARM_DEPLOYMENTS", str(tmp_path / "deployments"))
        monkeypatch.setenv("PYSWARM_CONFIG", str(tmp_path / "config"))
        monkeypatch.setattr(provider, "LABS", lab.directory.parent)
        spec = replace(provider.SPEC, open=partial(StoppableLab, lab=lab, unbootable=unbootable))
        monkeypatch.setattr(provider, "SPEC", spec)
        deploy("up lab")
        cluster = Cluster(lab)
        cluster.pyswarm("update", "--autolock=true")
        shop = Shop(cluster, RouteLab(cluster), cluster.pyswarm("unlock-key", "-q"), unbootable)
        shop.routes.create_backend("web", "shop.test:8000/https", "--replicas", "3")
        mount = "source=data,target=/data,volume-driver=cluster,volume-opt=standby=10s"
        shop.pyswarm(
            f"service create --name db --constraint node.role==worker --mount {mount} {cluster.web_image('1')}"
        )
        invitation = shop.pyswarm("user create -q --role operator --stack blog ann")
        shop.pyswarm(f"context create ann --invitation {invitation} {lab.host('m2').address}")
        yield shop


def test_a_cluster_returns_from_a_stop_and_then_from_the_loss_of_a_worker(shop: Shop) -> None:
    _stop_during_an_update(shop)
    _lose_the_databases_worker_overnight(shop)


def _stop_during_an_update(shop: Shop) -> None:
    client, host = shop.routes.client(), shop.database_host()
    shop.routes.wait_for(client, URL)
    shop.pyswarm("service exec db touch /data/monday")
    shop.pyswarm("service update -d --env-add DAY=tuesday --update-monitor 15s --update-delay 15s web")
    shop.cluster.until(lambda: len(shop.cluster.replicas("web")) > 3, "the update to begin")
    assert "autolocked" in deploy("stop --yes")
    assert not shop.cluster.up()

    assert "managers are locked" in deploy("start --timeout 2m", status=1)
    assert "failed to unlock" in deploy("start --timeout 2m", input="SWMKEY-1-mistyped", status=1)
    assert "did not wait" not in deploy("start --timeout 2m", input=shop.unlock_key)
    assert client.get(URL).status == 200
    assert (shop.database_host(), shop.pyswarm("service exec db ls /data")) == (host, "monday")
    assert shop.pyswarm("--context ann whoami").startswith("ann, operator of blog")
    assert not shop.pyswarm("--context ann service ls -q")
    shop.cluster.until(lambda: shop.update_state() != "updating", "the update to end", 120)
    assert shop.update_state() == "completed"


def _lose_the_databases_worker_overnight(shop: Shop) -> None:
    lost = shop.database_host()
    shop.pyswarm("service exec db touch /data/tuesday")
    wait_for_standby(shop.cluster, "data")
    deploy("stop --yes")
    shop.unbootable.add(lost)
    assert f"{lost} is off" in deploy("start --timeout 45s", input=shop.unlock_key, status=1)

    assert "volume failover" in deploy(f"up lab --replace {lost} --yes", status=1)
    assert lost in shop.unbootable, "the machine was deleted with the volume"
    shop.pyswarm("volume failover --yes data")
    deploy(f"up lab --replace {lost} --yes")
    deploy("start --timeout 2m")
    assert shop.pyswarm("service exec db ls /data").split() == ["monday", "tuesday"]
    wait_for_standby(shop.cluster, "data")
    shop.routes.wait_for(shop.routes.client(lost), URL)
