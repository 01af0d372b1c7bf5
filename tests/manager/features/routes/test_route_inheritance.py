"""A path inherits its host's protection, is closed if it cannot, and is reported until it says which it means."""

import pytest
from lib.managers.access_api import in_stack
from lib.routes.route_api import RouteApi
from msgspec.structs import replace

from pyswarm.cli.flags.values import parse_route
from pyswarm.common.validation.route_inheritance import NOBODY, inheritance_warnings, with_inherited_options
from pyswarm.common.values.route_options import format_options
from pyswarm.manager.features.routes.handover import proxy_files
from pyswarm.manager.features.routes.option_guards import with_current_protection
from pyswarm.manager.features.routes.protection import protection_warnings
from pyswarm.manager.features.routes.table import all_routes
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument
from pyswarm.proto.model.routes import Route
from pyswarm.proto.model.spec import EndpointSpec, ServiceSpec

HOST = "allow=10.0.0.0/8"
BOTH = f"basic-auth=staff,{HOST}"
REPORTS = "path=/reports,inherit"
ADMIN = "path=/a,inherit,basic-auth=boss"
WILDCARD, BELOW = f"host=*.b.test,protocol=http,{HOST}", "host=x.b.test,protocol=http"


def routes(*texts: str) -> list[Route]:
    texts = tuple(text if "host=" in text else f"host=a.test,{text}" for text in texts)
    return [parse_route(text + ("" if "redirect" in text else ",target=80")) for text in texts]


def service(name: str, *texts: str) -> ServiceSpec:
    return replace(in_stack(name), endpoint_spec=EndpointSpec(routes=tuple(routes(*texts))))


def allowed(api: RouteApi) -> dict[str, tuple[str, ...]]:
    return {route.path: route.options.allow for route, _ in all_routes(api.store.view)}


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ((f"{BOTH},hsts,compress", REPORTS), f"inherit=true,basic-auth=staff,hsts=365d,{HOST}"),
        ((f"{BOTH},cors-preflight", f"{REPORTS},basic-auth=boss"), f"inherit=true,basic-auth=boss,{HOST}"),
        ((f"{HOST},hsts", f"{REPORTS},protocol=http"), f"inherit=true,{HOST}"),
        ((HOST, "path=/,exact-path,inherit"), f"inherit=true,{HOST}"),
        ((HOST, "path=/a,inherit", "path=/a/b,inherit=/a"), f"inherit=/a,{HOST}"),
        (
            ("response-headers=A=1,response-headers=B=1", f"{REPORTS},response-headers=b="),
            "inherit=true,response-headers=A=1,response-headers=b=",
        ),
        ((BOTH, "path=/reports"), ""),
    ],
)
def test_own_values_replace_inherited_ones(texts: tuple[str, ...], expected: str):
    last, *_ = with_inherited_options(routes(*reversed(texts)))
    assert ",".join(format_options(last.options)) == expected


@pytest.mark.parametrize(
    ("texts", "warning"),
    [
        ((BOTH, "path=/reports,timeout=30m"), "is open to everyone, without the basic_auth and allow of a.test\n"),
        ((BOTH, "path=/reports,basic-auth=boss"), "lacks the allow of a.test\n"),
        (("sticky", f"path=/a,{HOST}", "path=/a/b,inherit"), "Add `inherit: /a`"),
        ((BOTH, REPORTS), ""),
        ((BOTH, ADMIN, "path=/a/b,inherit"), "lacks the basic_auth of a.test/a\nAdd `inherit: /a`"),
        ((BOTH, ADMIN, "path=/a/b,inherit=/a,basic-auth=other"), ""),
        ((BOTH, "path=/a,inherit", "path=/a/b,inherit"), ""),
        ((WILDCARD, f"{BELOW},path=/reports"), "open to everyone, without the allow of *.b.test\nRepeat"),
        ((WILDCARD, BELOW), "route x.b.test is open to everyone"),
        ((f"{WILDCARD},path=/a", f"{BELOW},path=/a"), "without the allow of *.b.test/a\n"),
        ((WILDCARD, f"{BELOW},inherit=false", f"{BELOW},path=/reports"), ""),
        ((WILDCARD, f"{BELOW},allow=10.0.0.1"), ""),
        ((WILDCARD, "host=y.x.b.test"), ""),
        ((BOTH, "path=/a,inherit=false", "path=/a/b"), ""),
        ((BOTH, "path=/old,redirect=b.test"), ""),
        ((f"path=/a,{HOST}", "path=/ab"), ""),
        ((REPORTS,), "is closed, because it cannot inherit from a.test: its stack has no such route"),
        (("sticky", "path=/a/b,inherit=/a"), "is closed, because it cannot inherit from a.test/a"),
        (("redirect=b.test", REPORTS), "only redirects"),
        ((BOTH, f"{REPORTS},protocol=http"), "over plain HTTP"),
        (("response-headers=Set-Cookie=a", f"{REPORTS},sticky"), "conflicts with sticky"),
        (("path=/a,inherit", f"path=/a/b,inherit=/a,{HOST}"), "that route is closed"),
    ],
)
def test_a_path_is_reported_while_it_is_closed_or_open_without_saying_so(texts: tuple[str, ...], warning: str):
    effective = with_inherited_options(routes(*texts))
    text = str(inheritance_warnings(effective).get(effective[-1], ""))
    assert warning in text if warning else not text
    assert (effective[-1].options.allow == NOBODY) == ("is closed" in text)


@pytest.mark.parametrize("text", ["inherit", "path=/a,inherit=/a", "path=/a,inherit=/b", "path=/a,inherit=yes"])
async def test_only_a_route_above_can_be_named(text: str):
    api = await RouteApi.start()
    with pytest.raises(InvalidArgument, match="inherit"):
        await api.create(service("shop_web", text))


async def test_a_path_follows_another_service_and_closes_with_its_removal():
    api = await RouteApi.start()
    await api.deploy("shop", service("shop_web", HOST), service("shop_reports", REPORTS))
    await api.update(service("shop_web", "allow=10.0.0.1"))
    assert allowed(api)["/reports"] == ("10.0.0.1/32",)
    await api.remove("shop_web")
    await api.reconcile()
    assert allowed(api) == {"/reports": NOBODY}
    assert NOBODY[0].encode() in proxy_files(api.store.view)["haproxy.cfg"]


async def test_a_path_inherits_nothing_from_another_stack():
    api = await RouteApi.start()
    await api.deploy("blog", service("blog_web", "sticky"))
    (warning,) = protection_warnings(api.store.view, [service("shop_reports", REPORTS)])
    assert "is closed" in warning


async def test_every_write_warns_of_an_open_path_also_in_another_service():
    api, specs = await RouteApi.start(), (service("shop_web", HOST), service("shop_reports", "path=/reports"))
    for _ in range(2):
        (warning,) = (await api.deploy("shop", *specs)).warnings
        assert "a.test/reports is open to everyone" in warning
    assert [protection_warnings(api.store.view, [spec]) for spec in specs] == [[warning]] * 2
    inheriting = (service("shop_web", HOST, "path=/a,inherit"), service("shop_reports", REPORTS))
    assert not protection_warnings(api.store.view, inheriting)
    assert not (await api.deploy("shop", *inheriting)).warnings


async def test_a_write_of_the_wildcard_or_of_a_host_below_it_warns():
    api, specs = await RouteApi.start(), (service("shop_web", WILDCARD), service("shop_x", BELOW))
    sibling = service("shop_y", f"host=y.b.test,protocol=http,{HOST}")
    (warning,) = (await api.deploy("shop", *specs, sibling)).warnings
    assert [protection_warnings(api.store.view, [spec]) for spec in (*specs, sibling)] == [[warning], [warning], []]


async def test_a_client_that_drops_the_field_cannot_open_the_path():
    api = await RouteApi.start()
    await api.deploy("shop", service("shop_web", HOST, REPORTS))
    dropped = service("shop_web", HOST, "path=/reports")
    with pytest.raises(FailedPrecondition, match=r"remove `inherit` from route a\.test/reports"):
        await api.update(dropped)
    with pytest.raises(FailedPrecondition, match="remove `inherit`"):
        await api.deploy("shop", dropped)
    (warning,) = (await api.deploy("shop", service("shop_web", HOST, "path=/reports,inherit=false"))).warnings
    assert "a.test/reports loses its allow" in warning


@pytest.mark.parametrize(
    "previous", ["path=/reports", "path=/reports,inherit=false", REPORTS, "path=/reports,allow=0.0.0.0/0"]
)
async def test_an_automatic_rollback_keeps_inheriting_and_copies_nothing(previous: str):
    api, spec = await RouteApi.start(), service("shop_web", HOST, REPORTS)
    await api.deploy("shop", spec)
    restored = with_current_protection(api.store.view, [api.service("shop_web")], [service("shop_web", HOST, previous)])
    assert restored == [spec]
