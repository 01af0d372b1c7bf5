"""Every remedy for a moved, lost, copied or restored node ends the problem, if it is followed as printed.

The cases of a class share a lab. Each leaves a working cluster, and none depends on another. A case outside the classes
changes its lab for good, and so has its own.
"""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from lib.labs.advice import SERVICE, Operator
from lib.labs.host_faults import clone_host, copy_disk, remove_host
from lib.labs.machine_room import Site
from lib.labs.sites import Sites, sites_lab
from lib.labs.startup import formed_lab

from pyswarm.deploy.lab.machine import LabHost

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]

STALE_ADDRESS = "If it has moved, run on that manager"
LISTEN_AS_DOCKER = """
import signal, socket
server = socket.create_server(("", 2377))
print("listening", flush=True)
signal.pause()
"""


def node_id(site: Site, name: str) -> str:
    return str(next(node["ID"] for node in site.nodes(on="m1") if node["Hostname"] == name))


def repair_the_worker_and_then_the_manager(operator: Operator, *, old: str, new: str) -> None:
    output = operator.follow("w1", "doctor", saying="If its address has changed", ADDRESS=new)
    assert STALE_ADDRESS in output
    operator.read("m1", "service exec web echo reached its task", saying="reached its task")

    report = operator.read("w1", "doctor", saying=f"does not answer at {old}, which is its --advertise-addr")
    assert "--manager-addr" not in report, "the same advice came twice"
    assert "cloud firewall" not in report
    assert "Open udp" not in report

    operator.follow("w1", "doctor", saying=STALE_ADDRESS, on="m1")
    operator.check_recovered()


class TestOneManager:
    @pytest.fixture(scope="class")
    @classmethod
    def operator(cls) -> Iterator[Operator]:
        with formed_lab(managers=1, workers=1) as lab:
            yield Operator(Site(lab))

    @pytest.mark.thorough
    def test_the_manager_moves_and_the_worker_is_repaired_first(self, operator: Operator):
        old = operator.site.lab.host("m1").address
        repair_the_worker_and_then_the_manager(operator, old=old, new=operator.site.move_for_good("m1"))

    def test_the_manager_moves_and_is_repaired_first(self, operator: Operator):
        site = operator.site
        address = site.move_for_good("m1")
        operator.read("m1", "doctor", saying="If its address has changed")
        operator.follow("m1", "join-token worker", saying="If its address has changed", ADDRESS=address)

        own = site.lab.host("w1").address
        output = operator.follow(
            "w1", "info", saying="If addresses have changed", OWN_ADDRESS=own, MANAGER_ADDRESS=address
        )
        assert STALE_ADDRESS not in output
        operator.check_recovered()

    def test_both_nodes_move(self, operator: Operator):
        manager, worker = map(operator.site.move_for_good, ("m1", "w1"))
        output = operator.follow(
            "w1", "info", saying="If addresses have changed", OWN_ADDRESS=worker, MANAGER_ADDRESS=manager
        )
        operator.follow_text(output, saying=STALE_ADDRESS, on="m1")
        operator.check_recovered()

    def test_the_worker_moves(self, operator: Operator):
        address = operator.site.move_for_good("w1")
        operator.follow("w1", "doctor", saying="If its address has changed", ADDRESS=address)
        operator.check_recovered()

    def test_a_worker_that_was_removed_while_it_was_off_comes_back(self, operator: Operator):
        site = operator.site
        site.lab.kill("w1")
        operator.follow("m1", "why w1", saying="If it is off for good")

        site.switch_on("w1", day=0)
        operator.follow("w1", "doctor", saying="leave --force")
        operator.join_again("w1", "worker")
        operator.check_recovered()

    def test_a_worker_leaves_because_its_record_is_damaged(self, operator: Operator):
        site = operator.site
        former_id = node_id(site, "w1")
        site.lab.kill("w1")
        (site.lab.host("w1").state / "var/lib/pyswarm/node.json").write_text("{")
        site.lab.boot("w1")

        operator.follow("w1", "doctor", saying="leave --force")
        operator.join_again("w1", "worker")
        operator.follow("m1", f"why {former_id}", saying="remove it")
        operator.check_recovered()

    def test_a_worker_that_joins_again_gets_its_volume_back(self, operator: Operator):
        site = operator.site
        options = ("--name=db", "--mount=source=rows,target=/data", "--constraint=node.role==worker")
        site.do("m1", "service", "create", *options, site.web_image("1"))
        site.do("m1", "service", "exec", "db", "sh", "-c", "echo first row > /data/rows")
        site.do("w1", "leave")
        operator.join_again("w1", "worker")

        operator.follow("m1", "why db", saying="Remove its former entry")
        operator.follow("m1", "why db", saying="Reattach its volumes")
        operator.read("m1", "service exec db cat /data/rows", saying="first row")
        operator.check_recovered()
        site.do("m1", "service", "rm", "db")

    def test_a_machine_joins_a_manager_that_has_moved(self, operator: Operator):
        site = operator.site
        site.do("w1", "leave")
        site.do("m1", "node", "rm", "--force", "w1")
        token = site.do("m1", "join-token", "-q", "worker").strip()

        warnings = site.type("w1", "join", "--token", token, site.move_for_good("m1")).stderr
        operator.follow_text(warnings, saying=STALE_ADDRESS, on="m1")
        operator.check_recovered()

    def test_a_worker_is_switched_off(self, operator: Operator):
        operator.site.lab.kill("w1")
        operator.read("m1", "why w1", saying="Start the machine")
        operator.site.switch_on("w1", day=0)
        operator.check_recovered()

    def test_a_copy_of_the_worker_joins_as_a_new_node(self, operator: Operator):
        site = operator.site
        copy = clone_host(site.lab, "w1").name
        operator.follow(copy, "info", saying="On the copy")
        operator.join_again(copy, "worker")
        operator.check_recovered()

        site.do(copy, "leave")
        site.do("m1", "node", "rm", "--force", copy)
        remove_host(site.lab, copy)

    def test_the_manager_is_restored_at_another_address(self, operator: Operator, tmp_path: Path):
        site = operator.site
        files = ("--key-file", str(tmp_path / "key"), str(tmp_path / "backup"))
        site.do("m1", "backup", *files)
        address = site.move_for_good("m1")
        site.lab.kill("m1")
        site.reinstall("m1")
        site.switch_on("m1", day=0)

        output = site.do("m1", "restore", "--advertise-addr", address, *files)
        operator.follow_text(output, saying="otherwise run", on="w1", HOST=address)
        operator.check_recovered()


class TestBehindNat:
    @pytest.fixture(scope="class")
    @classmethod
    def sites(cls) -> Iterator[Sites]:
        with sites_lab(["m1"], ["w1"], hairpin=False) as sites:
            sites.form(sites.public)
            yield sites

    @pytest.fixture(scope="class")
    @classmethod
    def operator(cls, sites: Sites) -> Operator:
        return Operator(sites)

    @pytest.mark.thorough
    def test_the_manager_moves_and_the_worker_is_repaired_first(self, sites: Sites, operator: Operator):
        old = sites.public("m1")
        sites.readdress("m1")
        repair_the_worker_and_then_the_manager(operator, old=old, new=sites.public("m1"))

    def test_the_managers_doctor_names_its_new_public_address(self, sites: Sites, operator: Operator):
        sites.readdress("m1")
        operator.follow("w1", "doctor", saying="If its address has changed", ADDRESS=sites.public("m1"))
        operator.follow("m1", "doctor", saying=f"--advertise-addr {sites.public('m1')}")
        operator.check_recovered()

    def test_both_nodes_move(self, sites: Sites, operator: Operator):
        sites.readdress()
        addresses = {"OWN_PUBLIC_ADDRESS": sites.public("w1"), "MANAGER_ADDRESS": sites.public("m1")}
        output = operator.follow("w1", "info", saying="If addresses have changed", **addresses)
        operator.follow_text(output, saying=STALE_ADDRESS, on="m1")
        operator.check_recovered()


class TestThreeManagers:
    @pytest.fixture(scope="class")
    @classmethod
    def operator(cls) -> Iterator[Operator]:
        with formed_lab(managers=3, workers=1) as lab:
            yield Operator(Site(lab))

    @pytest.mark.parametrize(
        ("host", "source", "saying"),
        [
            ("m1", "node ls", "If it has a new address"),
            ("m1", "doctor", "If its address has changed"),
            ("w1", "doctor", "If its address has changed"),
        ],
    )
    def test_one_manager_moves(self, operator: Operator, host: str, source: str, saying: str):
        site = operator.site
        addresses = {"NEW_ADDRESS": site.move_for_good("m3"), "OTHER_MANAGER": site.lab.host("m1").address}
        operator.follow(host, source, saying=saying, on="m3", **addresses)
        operator.check_recovered()

    def test_all_managers_move(self, operator: Operator):
        site = operator.site
        addresses = {name: site.move_for_good(name) for name in ("m1", "m2", "m3")}
        saying = "If their addresses have changed"
        advice = operator.read("m1", "raft status", saying=saying)
        for name, address in addresses.items():
            operator.follow_text(advice, saying=saying, on=name, NEW_ADDRESS=address, OTHER_MANAGER=addresses["m1"])

        operator.follow("w1", "doctor", saying="If its address has changed", ADDRESS=addresses["m1"])
        operator.check_recovered()

    def test_a_manager_loses_its_journal(self, operator: Operator):
        site = operator.site
        site.lab.kill("m3")
        shutil.rmtree(site.lab.host("m3").state / "var/lib/pyswarm/manager/raft")
        site.switch_on("m3", day=0)

        advice = operator.read("m3", "info", saying="On another manager")
        operator.follow_text(advice, saying="On another manager", on="m1", node="m3")
        operator.check_recovered()

    def test_a_manager_boots_from_an_old_snapshot_of_its_disk(self, operator: Operator, tmp_path: Path):
        site, disk = operator.site, operator.site.lab.host("m3").state
        site.lab.kill("m3")
        copy_disk(disk, tmp_path / "snapshot")
        site.switch_on("m3", day=0)
        operator.check_recovered()
        site.do("m3", "node", "update", "--label-add=written=later", "m3")
        site.lab.kill("m3")
        copy_disk(tmp_path / "snapshot", disk)
        site.switch_on("m3", day=0)

        advice = operator.read("m3", "doctor", saying="On another manager")
        operator.follow_text(advice, saying="On another manager", on="m1", node="m3")
        operator.check_recovered()

    def test_a_manager_is_lost_and_the_others_have_a_quorum(self, operator: Operator):
        site = operator.site
        site.lab.kill("m3")
        operator.read("m1", "why m3", saying="If it is off for good")
        refusal = site.refused("init", "--force-new-cluster", on="m1")
        operator.follow_text(refusal, saying="Remove lost managers", on="m1", node="m3")

        site.switch_on("m3", day=0)
        operator.follow("m3", "info", saying="leave --force")
        operator.join_again("m3", "manager")
        operator.check_recovered()

    def test_the_quorum_is_lost_and_the_last_manager_has_moved(self, operator: Operator):
        site = operator.site
        for name in ("m2", "m3"):
            site.lab.kill(name)
        address = site.move_for_good("m1")

        output = operator.follow("m1", "raft status", saying="If they are permanently lost")
        warning = operator.follow_text(output, saying="address has changed", on="w1", HOST=address)
        operator.follow_text(warning, saying=STALE_ADDRESS, on="m1")
        operator.check_recovered()

        for name in ("m2", "m3"):
            site.switch_on(name, day=0)
            operator.follow_text(output, saying="A machine that was removed", on=name)
            operator.join_again(name, "manager")
        operator.check_recovered()


def test_most_nodes_are_silent_and_one_is_gone_for_good():
    with formed_lab(managers=1, workers=3) as lab:
        site = Site(lab)
        operator = Operator(site)
        # It runs on w1, and may then run anywhere.
        site.do("m1", "service", "create", "--name=movable", "--constraint=node.hostname==w1", site.web_image("1"))
        site.do("m1", "service", "update", "--constraint-rm=node.hostname==w1", "movable")
        assert [task.host for task in site.running("movable")] == ["w1"]

        for name in ("w1", "w2", "w3"):
            lab.kill(name)
        operator.follow("m1", "why movable", saying="If a node is gone for good", NODE="w1")
        operator.read("m1", "service exec movable echo was replaced", saying="was replaced")

        site.reinstall("w1")
        site.switch_on("w1", "w2", "w3", day=0)
        operator.join_again("w1", "worker")
        operator.check_recovered()


def test_a_worker_boots_from_an_old_snapshot_of_its_disk(tmp_path: Path):
    with formed_lab(managers=1, workers=1) as lab:
        site = Site(lab)
        operator = Operator(site)
        former_id = node_id(site, "w1")
        copy_disk(lab.host("w1").state, tmp_path / "snapshot")

        # Each time, the certificates have expired. The second renewal supersedes the snapshot's.
        for day in (100, 200):
            site.switch_off()
            site.switch_on("m1", "w1", day=day)
            operator.check_recovered()
        lab.kill("w1")
        copy_disk(tmp_path / "snapshot", lab.host("w1").state)
        site.switch_on("w1", day=200)

        operator.read("w1", "info", saying="issued a newer certificate")
        operator.follow("w1", "doctor", saying="leave --force")
        operator.join_again("w1", "worker")
        operator.follow("m1", f"why {former_id}", saying="remove it")
        operator.check_recovered()


def test_a_join_is_rolled_back_because_the_managers_port_is_taken():
    with formed_lab(managers=1, workers=1) as lab:
        site = Site(lab)
        operator = Operator(site)
        site.do("w1", "leave")
        site.do("m1", "node", "rm", "--force", "w1")
        docker = lab.host("w1").popen(sys.executable, "-c", LISTEN_AS_DOCKER)
        assert docker.stdout.readline() == "listening\n"

        join = ("join", "--token", site.do("m1", "join-token", "-q", "manager").strip(), lab.host("m1").address)
        refusal = site.refused(*join, on="w1")
        operator.follow_text(refusal, saying="The managers still list its node", on="m1")
        assert [node["Hostname"] for node in site.nodes(on="m1")] == ["m1"]

        flags = refusal.partition("choose other ports, such as `")[2].partition("`")[0]
        site.do("w1", *join, *flags.split())
        operator.check_recovered()
        assert site.managers_of("m1") == ["m1", "w1"]
    docker.communicate()  # it has ended with its host


def replace_by_a_copy(operator: Operator, original: str) -> LabHost:
    site, lab = operator.site, operator.site.lab
    # The lab gives the copy another host name.
    constraints = ("--constraint-rm=node.hostname==w1", f"--constraint-add=node.id=={node_id(site, 'w1')}")
    site.do("m1", "service", "update", *constraints, SERVICE)
    copy = clone_host(lab, original)
    operator.read(copy.name, "info", saying="switch the original off and reboot the copy")

    lab.kill(original)
    lab.kill(copy.name)
    site.switch_on(copy.name, day=0)
    site.until_ready(*(host.name for host in site.up()))
    for host in ("m1", copy.name):
        report = operator.read(host, "doctor", saying="--advertise-addr")
        assert "On the copy" not in report, "the same advice came twice"
    return copy


def test_a_copy_of_a_worker_replaces_the_original():
    with formed_lab(managers=1, workers=1) as lab:
        operator = Operator(Site(lab))
        copy = replace_by_a_copy(operator, "w1")
        operator.follow("m1", "doctor", saying="no longer has its advertised address", on=copy.name)
        operator.check_recovered()


def test_a_copy_of_a_manager_replaces_the_original_and_lacks_its_last_entries():
    with formed_lab(managers=3, workers=1) as lab:
        site = Site(lab)
        operator = Operator(site)
        copy = replace_by_a_copy(operator, "m2")
        refusal = site.refused("node", "update", "--advertise-addr", copy.address, "self", on=copy.name)
        assert "`pyswarm info` says why" in refusal

        advice = operator.read(copy.name, "info", saying="On another manager")
        operator.follow_text(advice, saying="On another manager", on="m1", node=copy.name)
        operator.check_recovered()
