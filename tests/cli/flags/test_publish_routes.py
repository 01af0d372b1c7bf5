"""Routes in `--publish`, `--publish-add` and `--publish-rm`."""

import pytest
from msgspec.structs import replace

from pyswarm.cli.flags.run.networks import port_fields
from pyswarm.cli.flags.service_spec import changed_spec, new_spec
from pyswarm.proto.errors import InvalidArgument, NotFound
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.states import UpdateOrder

EXACT = "host=a.test,path=/http,exact-path,target=82,certificate=tls"
PUBLISHED = ("8080:80", "a.test:80/https", "a.test/http:81/https", EXACT, "host=*,target=80,protocol=http")
ROUTES = (
    Route("a.test", "", 80),
    Route("a.test", "/http", 81),
    Route("a.test", "/http", 82, "https", "tls", is_exact_path=True),
    Route("", "", 80, "http"),
)
WEB = new_spec(name="web", image="app", args=(), flags={"publish": PUBLISHED}, environment={})


def test_an_added_route_replaces_the_one_with_its_host_and_path() -> None:
    changed = changed_spec(WEB, {"publish_add": ("b.test:1/http", "A.test/:90/http")}, {})
    assert changed.endpoint_spec.routes == (
        Route("a.test", "", 90, "http"),
        *ROUTES[1:],
        Route("b.test", "", 1, "http"),
    )


@pytest.mark.parametrize(
    ("text", "index"),
    [("A.test.", 0), ("a.test:80/https", 0), ("a.test/http", 1), ("a.test/http:81/https", 1), (EXACT, 2), ("*", 3)],
)
def test_a_route_is_removed_by_its_address_or_as_it_was_added(text: str, index: int) -> None:
    endpoint = changed_spec(WEB, {"publish_rm": (text,)}, {}).endpoint_spec
    assert endpoint == replace(WEB.endpoint_spec, routes=ROUTES[:index] + ROUTES[index + 1 :])


def test_removing_a_port_keeps_the_routes_to_it() -> None:
    endpoint = changed_spec(WEB, {"publish_rm": ("80",)}, {}).endpoint_spec
    assert (endpoint.ports, endpoint.routes) == ((), ROUTES)


@pytest.mark.parametrize(
    ("text", "left"),
    [
        ("8581:80", [8580, 8582, 8583, 8581]),
        ("published=8581,target=80", [8580, 8582, 8583, 8581]),
        ("8580-8581:80", [8582, 8583, 8581]),
        ("target=80,mode=host", [8580, 8581, 8583, 8581]),
        ("80", [8583, 8581]),
        ("80-81", [8581]),
        ("8581:80/udp", [8580, 8581, 8582, 8583]),
    ],
)
def test_only_the_ports_that_have_all_of_the_value_are_removed(text: str, left: list[int]) -> None:
    published = ("8580:80", "8581:80", "published=8582,target=80,mode=host", "8583:81", "8581:80/udp")
    spec = new_spec(name="web", image="app", args=(), flags={"publish": published}, environment={})
    assert [port.published_port for port in changed_spec(spec, {"publish_rm": (text,)}, {}).endpoint_spec.ports] == left


@pytest.mark.parametrize(
    ("flag", "present", "other"),
    [
        ("publish", "80", "30000:80"),
        ("publish", "8580:80", "published=8580,target=80,mode=host"),
        ("publish", "a.test:80/https", "a.test:81/https"),
        ("publish", "a.test:80/https", "a.test:80/http"),
        ("env", "A=1=1", "A=2"),
        ("label", "a=1", "a="),
        ("container_label", "a=1", "a=2"),
        ("sysctl", "net.core.somaxconn=1", "net.core.somaxconn=2"),
        ("ulimit", "nofile=10:20", "nofile=10"),
        ("generic_resource", "gpu=2", "gpu=1"),
    ],
)
def test_an_entry_is_removed_whatever_its_value(flag: str, present: str, other: str) -> None:
    spec = new_spec(name="web", image="app", args=(), flags={flag: (present,)}, environment={})
    without = changed_spec(spec, {f"{flag}_rm": (present,)}, {})
    assert changed_spec(spec, {f"{flag}_rm": (other,)}, {}) == without != spec


def test_a_port_can_be_moved_twice_but_a_second_removal_spares_the_other_port() -> None:
    move = {"publish_rm": ("8080:80",), "publish_add": ("8081:80",)}
    moved = changed_spec(WEB, move, {})
    assert changed_spec(moved, move, {}) == moved != WEB
    for flags in ({"publish_rm": ("8080:80",)}, move | {"publish_add": ("8082:80",)}):
        with pytest.raises(NotFound, match="8080:80: not found in the service"):
            changed_spec(moved, flags, {})


def test_removing_a_missing_route_lists_the_existing_ones() -> None:
    with pytest.raises(NotFound) as raised:
        changed_spec(WEB, {"publish_rm": ("b.test",)}, {})
    assert "8080:80/tcp, a.test, a.test/http, " in raised.value.remedy


@pytest.mark.parametrize("text", ["host=,target=80,protocol=http", "host=a.test", "host=a.test,target=80,published=1"])
def test_an_incomplete_or_mixed_long_form_is_refused(text: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^route "):
        changed_spec(WEB, {"publish_add": (text,)}, {})


@pytest.mark.parametrize("text", ["a.test:80/https", EXACT])
def test_a_standalone_container_cannot_have_a_route(text: str) -> None:
    with pytest.raises(InvalidArgument, match="only services"):
        port_fields({"publish": (text,), "expose": ()})


@pytest.mark.parametrize(
    ("flags", "order"),
    [
        ({"image": "app:2"}, UpdateOrder.START_FIRST),
        ({"mount_add": ("source=data,target=/data",)}, UpdateOrder.STOP_FIRST),
        ({"mount_add": ("source=data,target=/d",), "update_order": UpdateOrder.START_FIRST}, UpdateOrder.START_FIRST),
    ],
)
def test_a_routed_service_starts_first_until_it_gets_a_volume(flags: dict, order: UpdateOrder) -> None:
    assert changed_spec(WEB, flags, {}).update_config.order is order


def test_a_chosen_stop_first_order_stays() -> None:
    flags = {"publish": PUBLISHED, "update_order": UpdateOrder.STOP_FIRST}
    spec = new_spec(name="web", image="app", args=(), flags=flags, environment={})
    changed = changed_spec(spec, {"publish_add": ("b.test:1/http",)}, {})
    assert changed.update_config.order is changed.rollback_config.order is UpdateOrder.STOP_FIRST
