"""The proxy's files and spec stay within the limits, change in place, and hold only certificates that HAProxy loads."""

from contextlib import nullcontext
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from lib.routes.haproxy import LoopbackProxy, certificate_of, self_signed
from msgspec.structs import replace

from pyswarm.common.validation.secrets_configs import CONFIG_BYTES_MAX
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.core.orchestrator.updates.in_place import with_in_place_files
from pyswarm.manager.features.routes.certificates.pem import inspect_pem
from pyswarm.manager.features.routes.haproxy.config import ROUTE_BYTES_MAX, option_bytes, render, route_bytes
from pyswarm.manager.features.routes.haproxy.container import container_spec
from pyswarm.manager.features.routes.haproxy.maps import Backend
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.objects import Secret
from pyswarm.proto.model.routes import ResponseHeader, Route, RouteOptions
from pyswarm.proto.model.spec import ReplicatedMode, SecretReference, SecretSpec, ServiceMode, ServiceSpec, TaskSpec


def template(*hosts: str) -> TaskSpec:
    secrets = {host: Secret(id=host.zfill(25), spec=SecretSpec(host.zfill(64))) for host in (*hosts, "placeholder")}
    placeholder = secrets.pop("placeholder")
    return TaskSpec(container_spec("registry.lab/proxy", configs={}, certificates=secrets, placeholder=placeholder))


def changed(task: TaskSpec, **fields: object) -> TaskSpec:
    return TaskSpec(replace(task.container_spec, **fields))


@pytest.mark.long
def test_a_thousand_of_the_longest_hosts_fit_the_limits():
    routes = [Route(str(number).zfill(253), target_port=65535) for number in range(1000)]
    files = render([Backend(route, "100.100.100.100") for route in routes], {r.host: r.host for r in routes}, "t")
    assert max(map(len, files.values())) <= sum(map(route_bytes, routes)) <= ROUTE_BYTES_MAX <= CONFIG_BYTES_MAX
    task = template(*map(str, range(1000)))
    validate_service_spec(ServiceSpec("proxy", task_template=task, mode=ServiceMode(ReplicatedMode())))


def test_options_fit_their_estimate_when_only_some_of_their_routes_have_an_address_or_a_certificate():
    options = RouteOptions(response_headers=(ResponseHeader("x-long", "$" * 4000),))
    first, second = (Route(host, target_port=80, options=options) for host in "ab")
    backends = [Backend(first, "10.0.0.2"), Backend(second, "", lacks_certificate=True)]
    added = len(render(backends, {}, "")["haproxy.cfg"]) - len(render([], {}, "")["haproxy.cfg"])
    assert added <= option_bytes([first, second], {})


def test_the_files_do_not_depend_on_the_order_of_routes():
    backends = [Backend(Route(host, target_port=80), "10.0.0.2") for host in "ab"]
    assert render(backends, {"a": "1", "b": "1"}, "t") == render(backends[::-1], {"b": "1", "a": "1"}, "t")


def test_certificates_are_added_and_removed_without_new_tasks():
    assert with_in_place_files(template("a", "b"), template("b", "c", "d")) == template("b", "c", "d")


def test_without_the_label_added_files_need_new_tasks():
    before, after = changed(template("a"), labels={}), changed(template("a", "b"), labels={})
    assert with_in_place_files(before, after) is before
    assert with_in_place_files(before, template("a", "b")) is before


def test_a_file_outside_the_directory_or_another_owner_needs_new_tasks():
    before, after = template("a"), template("b")
    secrets = after.container_spec.secrets
    assert with_in_place_files(before, changed(after, secrets=(*secrets, SecretReference("id", "other")))) == after
    owned = tuple(replace(each, file=replace(each.file, uid="7")) for each in secrets)
    assert with_in_place_files(before, changed(after, secrets=owned)) is before


@pytest.mark.long
def test_no_certificate_that_haproxy_cannot_load_is_accepted(tmp_path: Path):
    proxy, good = LoopbackProxy(tmp_path), self_signed("a.test")
    weak = self_signed("a.test", key=rsa.generate_private_key(65537, 1024))
    cases = [
        (True, good),
        (True, self_signed("a.test", key=rsa.generate_private_key(65537, 2048))),
        (False, weak),
        (False, self_signed("a.test", key=ec.generate_private_key(ec.SECP192R1()))),
        (False, certificate_of(good).encode()),
        (False, good[:-60]),
    ]
    for is_loadable, pem in cases:
        proxy.write([], {"a.test": pem})
        assert (not proxy.check()) == is_loadable
        with nullcontext() if is_loadable else pytest.raises(InvalidArgument):
            inspect_pem(pem)
    proxy.write([], {"a.test": inspect_pem(good + certificate_of(weak).encode()).pem})
    assert not proxy.check()
