"""`stack deploy` gives a persistent service its `ipv4_address`, and warns whenever it cannot."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.live_manager import LiveManager, live_manager
from lib.specs.builders import a_node, with_overlay

FIXED = "10.9.0.5"
START_FIRST = "update_config: {order: start-first}"
FILE = """
services:
  db:
    image: %(image)s
    networks: {lan: {ipv4_address: %(address)s}}
    deploy: {persistent: true, %(deploy)s}
networks:
  lan: {ipam: {config: [{subnet: 10.9.0.0/24, gateway: 10.9.0.254}]}}
"""


class Shop:
    """The stack `shop` on a manager in memory."""

    def __init__(self, pyswarm: Any, manager: LiveManager, file: Path) -> None:
        self.pyswarm, self.manager, self.file = pyswarm, manager, file

    def write(self, deploy: str = "", *, image: str = "db:1", address: str = FIXED) -> None:
        self.file.write_text(FILE % {"deploy": deploy, "image": image, "address": address})

    def deploy(self) -> str:
        """Return the warnings, once the new version runs."""
        result = self.pyswarm.run("stack", "deploy", "-d", "--resolve-image", "never", "-c", str(self.file), "shop")
        assert result.status == 0, result
        service = self.manager.snapshot.service_by_name("shop_db")
        self.manager.until(lambda: service.spec_version in {t.spec_version for t in self.manager.running("shop_db")})
        return result.err

    def addresses(self) -> list[str]:
        return [address for task in self.manager.running("shop_db") for address in task.addresses]

    def virtual_ip(self) -> str:
        return self.manager.snapshot.service_by_name("shop_db").virtual_addresses[0].address


@pytest.fixture
def shop(pyswarm: Any, tmp_path: Path) -> Iterator[Shop]:
    with live_manager(pyswarm.paths.manager_socket) as manager:
        manager.add(with_overlay(a_node("n1")))
        yield Shop(pyswarm, manager, tmp_path / "shop.yaml")


def test_the_container_has_the_address_through_an_update(shop: Shop) -> None:
    for image in ("db:1", "db:2"):
        shop.write(image=image)
        assert shop.deploy() == ""
        assert shop.addresses() == [FIXED]
        assert shop.virtual_ip() != FIXED


def test_the_container_has_the_address_again_right_after_stack_rm(shop: Shop) -> None:
    shop.write()
    shop.deploy()
    shop.pyswarm.ok("stack", "rm", "shop")
    assert shop.deploy() == ""
    assert shop.addresses() == [FIXED]


@pytest.mark.parametrize("deploy", ["replicas: 2", START_FIRST])
def test_the_address_is_the_virtual_ip_of_any_other_service_for_good(shop: Shop, deploy: str) -> None:
    shop.write(deploy)
    for _ in range(2):
        assert f"{FIXED} is the virtual IP of shop_db, so its program cannot bind it: only a single" in shop.deploy()
    shop.write()
    assert "stays so until its stack is removed and deployed again" in shop.deploy()
    assert shop.virtual_ip() == FIXED


def test_a_replica_keeps_the_address_when_others_join_it(shop: Shop) -> None:
    shop.write()
    shop.deploy()
    shop.write("replicas: 2")
    assert shop.deploy() == ""
    shop.manager.until(lambda: len(shop.addresses()) == 2)
    assert shop.addresses().count(FIXED) == 1


def test_a_service_that_turns_start_first_loses_the_address_for_good(shop: Shop) -> None:
    shop.write()
    shop.deploy()
    shop.write(START_FIRST, image="db:2")
    assert f"the next tasks of shop_db do not get {FIXED}" in shop.deploy()
    shop.manager.until(lambda: shop.manager.snapshot.holder_of(FIXED) == "")

    shop.write(image="db:3")
    assert f"shop_db keeps its present address instead of {FIXED}" in shop.deploy()
    assert FIXED not in shop.addresses()


def test_a_changed_address_is_named_by_the_plan_and_the_deploy(shop: Shop) -> None:
    shop.write()
    shop.deploy()
    shop.write(address="10.9.0.6")
    plan = shop.pyswarm.run("stack", "plan", "--resolve-image", "never", "-c", str(shop.file), "shop")

    warning = "shop_db does not get its ipv4_address 10.9.0.6 until its stack is removed and deployed again"
    assert warning in plan.out + plan.err
    assert warning in shop.deploy()
    assert shop.addresses() == [FIXED]
