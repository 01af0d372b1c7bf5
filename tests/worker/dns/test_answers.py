"""How a container's DNS queries for the names of its networks are answered."""

from collections.abc import Callable
from ipaddress import ip_address

import dns.message
import dns.name
import dns.reversename
import pytest
from lib.complexity.growth import GROWTH_MAX, growth

from pyswarm.worker.dns import answers, wire
from pyswarm.worker.dns.records import ClientRegistration, Endpoint, Network, Record, Removal, Service
from pyswarm.worker.dns.zone import Zone

SHOP, BLOG, STRANGER = "10.1.0.2", "10.1.0.3", "10.1.0.4"
RECORDS: list[Record] = [
    Network("shared", "A.Shared", "10.1.0.0/24"),
    Network("shop", "shop_default", "10.2.0.0/24", "fd00:2::/64"),
    Network("apart", "apart", "10.3.0.0/24"),
    Service("shared", "sw", "shop_web", "shop", ["web"], "10.1.0.250"),
    Service("shared", "bw", "blog_web", "blog", ["web"], "10.1.0.251"),
    Service("shared", "bd", "blog_db", "blog", ["db"], "10.1.0.252"),
    Service("shop", "sw", "shop_web", "shop", ["web"], "10.2.0.250"),
    Service("shop", "sd", "shop_db", "shop", ["db", "MySQL"], "10.2.0.251"),
    Service("shop", "sq", "shop_queue", "shop", ["queue"]),
    Service("shop", "si", "shop_idle", "shop", ["idle"], "10.2.0.252"),
    Service("apart", "x", "secret", "", [], "10.3.0.250"),
    Endpoint("shared", SHOP, "shopweb", "shop_web.1.t", [], "sw", True),
    Endpoint("shop", "10.2.0.2", "shopweb", "shop_web.1.t", [], "sw", True),
    Endpoint("shared", BLOG, "blogweb", "blog_web.1.t", [], "bw", True),
    Endpoint("shared", STRANGER, "byhand", "tool", ["helper"]),
    Endpoint("shop", "10.2.0.3", "0123456789abcdefghijklmno", "shop_db.1.t", ["primary"], "sd", True),
    Endpoint("shop", "10.2.0.4", "d2", "shop_db.2.t", [], "sd", False),
    Endpoint("shop", "10.2.0.5", "q1", "shop_queue.1.t", [], "sq", True),
    Endpoint("shop", "10.2.0.6", "q2", "x" * 64, [], "sq", True),
    ClientRegistration("shopweb", SHOP),
]


def zone_of(*more: Record) -> Zone:
    zone = Zone()
    for record in (*RECORDS, *more):
        zone.apply(record)
    return zone


def resolved(name: str, kind: str = "A", *, to: str = SHOP, zone: Zone | None = None) -> list[str] | int | None:
    """Return the values, a code other than NOERROR, or None for a query that is forwarded."""
    question = wire.read_question(dns.message.make_query(name, kind).to_wire())
    client_socket = (zone or zone_of()).client(to)
    assert client_socket is not None
    decided = answers.decide(client_socket, question.name, question.kind)
    if decided is None or decided.code:
        return decided and decided.code
    if decided.kind == wire.PTR:
        return [str(dns.name.from_wire(value, 0)[0]) for value in decided.values]
    return sorted(str(ip_address(value)) for value in decided.values)


@pytest.mark.parametrize("behind", ["", ".shop_default"])
@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        pytest.param("shop_db", ["10.2.0.251"], id="a service"),
        pytest.param("mysql", ["10.2.0.251"], id="an alias"),
        pytest.param("idle", ["10.2.0.252"], id="a service without a task"),
        pytest.param("tasks.shop_db", ["10.2.0.3"], id="the tasks that serve"),
        pytest.param("tasks.db", ["10.2.0.3"], id="the tasks of an alias"),
        pytest.param("tasks.idle", [], id="no tasks"),
        pytest.param("queue", ["10.2.0.5", "10.2.0.6"], id="dnsrr"),
        pytest.param("shop_db.2.t", ["10.2.0.4"], id="a container that does not serve"),
        pytest.param("0123456789ab", ["10.2.0.3"], id="a short id"),
        pytest.param("primary", ["10.2.0.3"], id="a container's alias"),
    ],
)
def test_names_resolve_as_with_docker(name: str, addresses: list[str], behind: str) -> None:
    assert resolved(name + behind) == addresses
    assert resolved(name + behind, "AAAA") == [f"fd00:2::{int(each.rpartition('.')[2]):x}" for each in addresses]


def test_names_are_case_insensitive() -> None:
    assert resolved("mySql.SHOP_default") == ["10.2.0.251"]
    assert resolved("TOOL.a.shared") == [STRANGER]


def test_a_client_gets_its_own_stacks_service_first() -> None:
    assert resolved("db") == ["10.2.0.251"]
    assert resolved("db", to=BLOG) == resolved("db.a.shared") == ["10.1.0.252"]
    assert (resolved("web"), resolved("web", to=BLOG)) == (["10.1.0.250"], ["10.1.0.251"])
    assert resolved("web", to=STRANGER) == ["10.1.0.250", "10.1.0.251"]


def test_a_service_of_the_clients_stack_without_tasks_is_not_replaced_by_another_stacks() -> None:
    zone = zone_of(Service("shop", "sd", "shop_db", "shop", ["db"]), Removal("shop", address="10.2.0.3"))
    assert resolved("db", zone=zone) == []


@pytest.mark.parametrize(("name", "kind"), [("tool", "AAAA"), ("db", "MX"), ("db", "HTTPS"), ("_sql._tcp.db", "SRV")])
def test_an_existing_name_gets_an_empty_answer_for_other_record_types(name: str, kind: str) -> None:
    assert resolved(name, kind) == []


@pytest.mark.parametrize("name", ["secret", "secret.apart", "db.apart", "tasks.tool", "tasks\\.db", "example.com", "."])
def test_names_outside_the_clients_networks_are_not_answered_locally(name: str) -> None:
    assert resolved(name) is None


@pytest.mark.parametrize(
    ("address", "answer"),
    [
        ("10.2.0.3", ["shop_db.1.t.shop_default."]),
        ("fd00:2::3", ["shop_db.1.t.shop_default."]),
        ("10.2.0.251", ["shop_db.shop_default."]),
        ("10.2.0.6", ["q2.shop_default."]),
        ("10.2.0.99", wire.NXDOMAIN),
        ("10.3.0.250", None),
        ("fd00:3::3", None),
    ],
)
def test_a_reverse_lookup_returns_the_name(address: str, answer: list[str] | int | None) -> None:
    assert resolved(str(dns.reversename.from_address(address)), "PTR") == answer


def test_a_networks_names_resolve_from_connect_until_disconnect() -> None:
    zone = zone_of()
    assert resolved("secret", zone=zone) is None
    zone.apply(Endpoint("apart", "10.3.0.2", "shopweb", "shop_web.1.t"))
    assert resolved("secret", zone=zone) == ["10.3.0.250"]
    zone.apply(Removal("apart"))
    assert resolved("secret", zone=zone) is None


def test_a_container_that_the_managers_removed_still_resolves_names_on_its_source_network() -> None:
    zone = zone_of(Removal("shared", address=BLOG))
    assert resolved("db", to=BLOG, zone=zone) == ["10.1.0.252"]
    assert zone.client("192.0.2.1") is None


def test_a_shared_alias_leaves_out_services_without_a_serving_task_while_another_has_one() -> None:
    zone = zone_of(Service("shop", "canary", "shop_canary", "shop", ["db"], "10.2.0.253"))
    assert resolved("db", zone=zone) == ["10.2.0.251"]
    zone.apply(Endpoint("shop", "10.2.0.7", "c1", "shop_canary.1.t", [], "canary", True))
    assert resolved("db", zone=zone) == ["10.2.0.251", "10.2.0.253"]
    for address in ("10.2.0.3", "10.2.0.7"):
        zone.apply(Removal("shop", address=address))
    assert resolved("db", zone=zone) == ["10.2.0.251", "10.2.0.253"]


def test_a_ready_alias_of_several_services_has_the_serving_tasks_of_all() -> None:
    zone = zone_of(*(Service("shop", id, id, "shop", [], "", ["peers"]) for id in ("sd", "sq")))
    assert resolved("peers", zone=zone) == ["10.2.0.3", "10.2.0.5", "10.2.0.6"]
    assert resolved("peers", "AAAA", zone=zone) == ["fd00:2::3", "fd00:2::5", "fd00:2::6"]


def test_a_slot_without_a_task_does_not_resolve_to_the_same_slot_of_another_stack() -> None:
    zone = zone_of(
        *(Service("shared", id, id, id, task_aliases=["pg15-*.pg15", "all"]) for id in ("shop", "blog")),
        Endpoint("shared", "10.1.0.9", "b", "b", ["pg15-0.pg15.", "all"], "blog"),
    )
    for name in ("pg15-0.pg15", "all"):
        assert resolved(name, zone=zone) == wire.NXDOMAIN
        assert resolved(name, to=BLOG, zone=zone) == resolved(name, to=STRANGER, zone=zone) == ["10.1.0.9"]
    assert resolved("pg15-1.pg15", to=STRANGER, zone=zone) == wire.NXDOMAIN
    assert resolved("pg16-0.pg15", zone=zone) is resolved("pg15-x.pg15", zone=zone) is None


def test_cluster_local_is_not_forwarded_while_a_service_on_the_clients_networks_has_a_name_there() -> None:
    missing, zone = "other.shop.svc.cluster.local", zone_of()
    assert resolved(missing, zone=zone) is None
    zone.apply(Service("shop", "k", "k", "shop", ["k.shop.svc.cluster.local"], "10.2.0.253"))
    assert resolved(missing, zone=zone) == resolved(missing, "AAAA", zone=zone) == wire.NXDOMAIN
    assert resolved("253.0.2.10.in-addr.arpa", "PTR", zone=zone) == ["k.shop.svc.cluster.local."]
    assert resolved(missing, to=BLOG, zone=zone) is resolved("mycluster.local", zone=zone) is None
    zone.apply(Removal("shop", service_id="k"))
    assert resolved(missing, zone=zone) is None


def test_a_reverse_lookup_forgets_a_task_alias_with_its_endpoint() -> None:
    zone = zone_of(Endpoint("shop", "10.2.0.9", "c", "c", ["db-0", "DB-0.db."], "sd"))
    assert resolved("9.0.2.10.in-addr.arpa", "PTR", zone=zone) == ["db-0.db."]
    zone.apply(Endpoint("shop", "10.2.0.9", "standalone", "tool", ["dotted."]))
    assert resolved("9.0.2.10.in-addr.arpa", "PTR", zone=zone) == ["tool.shop_default."]


@pytest.mark.long
def test_adding_and_removing_a_task_does_not_cost_more_when_many_share_its_hostname() -> None:
    def work(size: int) -> Callable[[], object]:
        addresses = [str(ip_address("10.4.0.2") + n) for n in range(size)]
        come = [Endpoint("big", each, each, each, ["same"], "s", True) for each in addresses]
        go = [Removal("big", address=each) for each in reversed(addresses)]
        return lambda: zone_of(Network("big", "big", "10.4.0.0/16"), *come, *go)

    assert growth(work, (100, 1_000)) <= GROWTH_MAX


@pytest.mark.parametrize("field", ["aliases", "ready_aliases", "task_aliases"])
@pytest.mark.parametrize("is_older", [False, True])
def test_a_services_full_name_is_not_shared_with_another_stacks_alias(field: str, is_older: bool) -> None:
    rival = Service("shared", "r", "rival_x", "rival", virtual_address="10.1.0.240", **{field: ["Shop_Web."]})
    task = Endpoint("shared", "10.1.0.9", "r1", "rival_x.1.t", ["shop_web"], "r", True)
    zone = zone_of(rival, task, *([RECORDS[3]] if is_older else []))
    for client in (BLOG, STRANGER):
        assert resolved("shop_web", to=client, zone=zone) == ["10.1.0.250"]
        assert resolved("tasks.shop_web", to=client, zone=zone) == [SHOP]


def test_a_full_name_wins_over_another_stacks_alias_on_an_earlier_network() -> None:
    zone = zone_of(
        Service("shared", "r", "rival_x", "rival", ["mail_smtp"], "10.1.0.240"),
        Service("shop", "m", "mail_smtp", "mail", [], "10.2.0.240"),
    )
    assert resolved("mail_smtp", zone=zone) == ["10.2.0.240"]


def test_a_stacks_own_names_win_over_other_stacks_aliases_and_full_names() -> None:
    zone = zone_of(
        Service("shared", "r", "rival_x", "rival", ["primary", "tasks.db"], "10.1.0.240"),
        Service("shared", "q", "queue", "", [], "10.1.0.241"),
    )
    assert resolved("primary", zone=zone) == resolved("tasks.db", zone=zone) == ["10.2.0.3"]
    assert resolved("queue", zone=zone) == ["10.2.0.5", "10.2.0.6"]
