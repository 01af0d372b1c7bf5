"""Valid names and specs of standalone containers, and the runtime configuration built from them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from lib.runtime.standalone_containers import a_spec

from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import HealthConfig, Mount, SecretReference
from pyswarm.proto.model.standalone import StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.model.states import MountType
from pyswarm.worker.standalone.config import hostname_of, hosts_of, runtime_config
from pyswarm.worker.standalone.names import generate_name, normalize_name
from pyswarm.worker.standalone.validation import validate


@pytest.mark.parametrize("name", ["a", "-ab", "a b", "a/b", "//ab", "ab\n", "äb", "a" * 256])
def test_a_name_that_docker_rejects_is_refused(name: str):
    with pytest.raises(InvalidArgument, match=r"^Invalid container name"):
        normalize_name(name)


@given(st.binary(min_size=32, max_size=32))
def test_a_generated_name_is_valid_and_free(id: bytes):
    first = generate_name(id.hex(), ())
    second = generate_name(id.hex(), {first})
    assert normalize_name(first) == first != second == normalize_name(second)


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        (a_spec(restart="sometimes"), "invalid restart policy 'sometimes'"),
        (a_spec(restart="always:3"), "maximum retry count cannot be used with restart policy 'always'"),
        (a_spec(restart="on-failure:-1"), "maximum retry count cannot be negative"),
        (a_spec(restart="always", auto_remove=True), "can't create 'AutoRemove' container with restart policy"),
        (a_spec(volumes_from=("web:rx",)), "invalid mode: rx"),
        (a_spec(container={"secrets": (SecretReference(secret_name="s"),)}), "secrets are only supported for services"),
        (a_spec(container={"mounts": (Mount(MountType.IMAGE, "a:1", "/a", writable=True),)}), "writable image mounts"),
        (a_spec(container={"mounts": (Mount(MountType.VOLUME, "a", "/a", seed_image="a:1"),)}), "volume seeds"),
        (a_spec(container={"hostname": "{{.Task.ID}}"}), "invalid hostname"),
        (a_spec(container={"env": ("=x",)}), "has no name"),
    ],
)
def test_an_unsupported_option_is_refused_by_name(spec: StandaloneSpec, words: str):
    with pytest.raises(InvalidArgument, match=words):
        validate(spec)


def test_options_that_docker_allows_for_containers_but_not_for_tasks_are_accepted():
    off = HealthConfig(test=("NONE",), retries=3)
    spec = a_spec(container={"env": ("F={{.Json}}", "UNSET"), "stop_grace_period_seconds": -1, "healthcheck": off})
    validate(spec)
    assert runtime_config(spec, "h", id_range="").env == ["F={{.Json}}", "UNSET"]


def test_the_task_label_is_stripped_from_a_standalone_container():
    assert runtime_config(a_spec(container={"labels": {"pyswarm.task": "t", "a": "b"}}), "h", id_range="").labels == {
        "a": "b"
    }


@pytest.mark.parametrize(
    ("spec", "owner_hostname", "hostname"),
    [
        (a_spec(), "", "0123456789ab"),
        (a_spec(endpoints=(StandaloneEndpoint("host"),)), "", "node"),
        (a_spec(endpoints=(StandaloneEndpoint("container:x"),)), "owner", "owner"),
        (a_spec(container={"hostname": "mine"}), "", "mine"),
    ],
)
def test_a_container_that_shares_a_network_namespace_has_its_owners_hostname(
    spec: StandaloneSpec, owner_hostname: str, hostname: str
):
    assert hostname_of("0123456789abcdef", spec, node_hostname="node", owner_hostname=owner_hostname) == hostname


def test_its_hostname_and_the_nodes_name_resolve_to_the_addresses_of_this_run():
    spec = a_spec(container={"extra_hosts": ("node:host-gateway", "six:::1")})
    hosts = hosts_of(spec, "h", address="10.0.0.2", gateway="10.0.0.1", other_addresses=["10.1.0.2"])
    assert hosts == ["node:10.0.0.1", "six:::1", "h:10.0.0.2", "h:10.1.0.2"]
    assert hosts_of(spec, "h", address="", gateway="") == ["six:::1"]
