"""`config.toml`: its valid settings, and the errors for invalid ones."""

import re
import tomllib
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyswarm.common.node_config.parse import (
    DEFAULT_SETTINGS,
    ParsedConfig,
    as_toml,
    complete,
    read_text,
    validate_config_values,
)
from pyswarm.common.node_config.schema import KEYS
from pyswarm.deploy.lab.topology import HostPlan, LabPlan, config_toml
from pyswarm.proto.model.resources import GenericResource

DOCS = Path(__file__).parents[3] / "docs"

EVERY_SETTING = """
insecure-registries = ["10.77.0.0/24", "registry.lab:5000"]
cgroup-parent = "machines/pyswarm"
log-level = "Debug"
labels = ["disk=ssd", "edge"]
node-generic-resources = ["gpu=GPU-7a1c", "licence=3"]
native-executor = false
registry-mirrors = ["https://mirror.lab:5000"]
log-driver = "local"
log-opts = {max-size = "1m"}
data-root = "/mnt/data"
dns = ["10.0.0.2"]
dns-search = ["corp.example"]
dns-opts = ["ndots:2"]
default-address-pools = [{base = "10.210.0.0/16", size = 24}]
default-ulimits = {nofile = {Name = "nofile", Soft = 1024, Hard = 64000}}
[network]
subnet = "10.230.0.0/16"
mesh-mark-bit = 20
allow-direct-routing = true
ip-forward-no-drop = true
publish-ipv6 = false
floating-address-hook = ["/usr/local/sbin/assign-floating-ip"]
[reserve]
memory = "1g"
pids = 1000
cpus = 0.5
[images]
peers = false
upload-mbit = 100
remove-above-percent = 0
[logs]
archive-size = "1g"
[builds]
memory = "2g"
timeout-seconds = 600
use-proxy = true
ca-bundle = "/etc/ssl/company.pem"
[volumes]
pool = "/mnt/pool"
[reboot]
enabled = false
command = ["/usr/local/bin/restart-machine", "--now"]
[docker-api]
enabled = false
group = "ci"
max-version = "1.41"
listen = "[::]:2376"
certificate = "/etc/ssl/node.pem"
key = "/etc/ssl/node.key"
client-ca = "clients.pem"
[services]
privileged = true
devices = ["/dev/dri/", "c 42:* rmw"]
gpus = false
capabilities = ["cap_net_admin"]
namespaces = ["pid"]
new-privileges = false
unconfined = true
shm-size = false
tuning = false
[raft]
heartbeat-seconds = 0.5
election-seconds = [3, 6.0]
"""


def test_every_setting_is_read():
    reading = read_text(EVERY_SETTING.encode())
    settings = reading.settings
    assert reading.errors == ()
    assert settings.insecure_registries == ("10.77.0.0/24", "registry.lab:5000")
    assert (settings.cgroup_parent, settings.log_level) == ("machines/pyswarm", "debug")
    assert settings.labels == (("disk", "ssd"), ("edge", ""))
    assert settings.node_generic_resources == (GenericResource("gpu", name="GPU-7a1c"), GenericResource("licence", 3))
    assert (settings.native_executor, settings.subnet, settings.mesh_mark_bit) == (False, "10.230.0.0/16", 20)
    assert (settings.heartbeat_seconds, settings.election_seconds) == (0.5, (3.0, 6.0))
    assert (settings.docker_api_max_version, settings.docker_api_listen) == ("1.41", "[::]:2376")
    assert (settings.devices, settings.capabilities) == (("/dev/dri", "c 42:* rmw"), ("NET_ADMIN",))
    assert (settings.reserve_memory, settings.reserve_pids, settings.reserve_cpus) == (1 << 30, 1000, 0.5)
    assert settings.builds_memory == 2 << 30
    assert set(reading.raw_values) == set(KEYS), "what is new belongs into this test"


@pytest.mark.parametrize(
    "saved",
    [
        pytest.param(b"\xef\xbb\xbf" + EVERY_SETTING.encode(), id="byte order mark"),
        pytest.param(EVERY_SETTING.replace("\n", "\r\n").encode(), id="Windows' line ends"),
        pytest.param(EVERY_SETTING.replace("\n", "\r\n").encode("utf-16"), id="PowerShell"),
        pytest.param(EVERY_SETTING.replace(" = ", "\N{NO-BREAK SPACE}= ").encode(), id="copied from a web page"),
        pytest.param(EVERY_SETTING.rstrip().encode(), id="no line end at the end"),
    ],
)
def test_how_an_editor_saves_the_file_does_not_matter(saved: bytes):
    assert read_text(saved) == read_text(EVERY_SETTING.encode())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('insecure-registry = ["a"]', "unknown setting insecure-registry: did you mean insecure-registries?"),
        ('log_level = "info"', "unknown setting log_level: did you mean log-level?"),
        ("heartbeat-seconds = 0.5", "unknown setting heartbeat-seconds: write heartbeat-seconds below [raft]"),
        (
            '[raft]\nlabels = ["a=b"]',
            "unknown setting raft.labels: write labels above [raft] and every other section",
        ),
        ("[raft]\nheartbeat = 1", "unknown setting raft.heartbeat: did you mean raft.heartbeat-seconds?"),
        ("[rafts]\n", "unknown setting rafts"),
        ("raft = 1", "raft is a section: write [raft], and its settings below"),
        ("debug = true", "unknown setting debug"),
        ('log-level = "loud"', 'log-level cannot be "loud": expected one of debug, info, warning, error, critical'),
        ('native-executor = "no"', 'native-executor cannot be "no": expected true or false'),
        ('labels = "disk=ssd"', 'labels cannot be "disk=ssd": expected a list of NAME=VALUE, such as ["disk=ssd"]'),
        (
            '[labels]\ndisk = "ssd"',
            'labels cannot be {disk = "ssd"}: expected a list of NAME=VALUE, such as ["disk=ssd"]',
        ),
        ('cgroup-parent = "/pyswarm"', 'cgroup-parent cannot be "/pyswarm": expected a relative path without `..`'),
        ("network.mesh-mark-bit = 32", "network.mesh-mark-bit cannot be 32: expected a number from 0 to 31"),
        ('network.subnet = "10.0.0.1/8"', 'network.subnet cannot be "10.0.0.1/8": expected an IPv4 subnet'),
        ('insecure-registries = ["a", 5]', 'insecure-registries cannot be ["a", 5]: expected a list of HOST'),
        ("[raft]\nelection-seconds = [2, 1]", "raft.election-seconds cannot be [2, 1]: expected two numbers"),
        (
            "[raft]\nheartbeat-seconds = 0.5",
            "raft.heartbeat-seconds 0.5 is too long for raft.election-seconds [0.4, 0.8]",
        ),
        ("\nlabels = [“a”]\n", "invalid TOML: Invalid value (at line 2, column 11) in `labels = [“a”]`"),
        ('labels = ["a"]\nlabels = ["b"]', "invalid TOML: Cannot overwrite a value (at"),
    ],
)
def test_an_error_names_the_valid_values(text: str, message: str):
    reading = read_text(text.encode())
    (mistake,) = reading.errors
    assert mistake.startswith(message)
    assert reading.settings == DEFAULT_SETTINGS


def test_all_errors_are_reported_at_once_and_the_rest_is_read():
    reading = read_text(b'a = 1\nlog-level = "error"\nlabels = 5\n')
    assert len(reading.errors) == 2
    assert reading.settings.log_level == "error"


@pytest.mark.parametrize(
    "content", [b"\xff", b"\0", b"\xff\xfe\0", b"[[raft]]", b"a = 1979-05-27", b"x = nan", b"x = " + b"[" * 9999, b""]
)
def test_no_content_ends_in_a_traceback(content: bytes):
    assert read_text(content).settings == DEFAULT_SETTINGS


values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
)


@pytest.mark.long
@given(st.dictionaries(st.sampled_from(sorted(KEYS)) | st.text(max_size=12), values, max_size=4))
def test_no_value_ends_in_a_traceback(written: dict[str, object]):
    reading = validate_config_values(written)
    assert validate_config_values(reading.raw_values) == ParsedConfig(reading.settings, reading.raw_values), (
        "what is taken has no mistake"
    )
    dropped = written.keys() - reading.raw_values.keys()
    shares_an_error = {"log-driver", "log-opts"} <= dropped  # if one is invalid, both are dropped
    assert len(reading.errors) + shares_an_error >= len(dropped)


def test_every_example_in_the_documentation_is_valid():
    pages = [page.read_text() for page in [*DOCS.rglob("*.md"), DOCS.parent / "README.md"]]
    examples = [text for page in pages for text in re.findall(r"```toml\n(.*?)```", page, re.S)]
    assert len(examples) > 1
    assert [mistake for text in examples for mistake in read_text(text.encode()).errors] == []


def test_the_config_reference_lists_each_setting_with_its_default_and_allowed_values():
    rows = [line for line in (DOCS / "reference/config.md").read_text().splitlines() if line.startswith("| `")]
    assert rows == [
        f"| `{name}` | `{as_toml(key.info.default)}` | {key.info.meaning} | {key.info.allowed} |"
        for name, key in KEYS.items()
    ]


def test_a_lab_hosts_settings_are_valid():
    host = HostPlan("m1", "10.77.1.1", True)
    assert read_text(config_toml(LabPlan("lab", (host,)), host).encode()).errors == ()


def test_the_effective_settings_can_be_copied_into_the_file():
    shown = "\n".join(f"{name} = {as_toml(value)}" for name, value in complete({}).items())
    assert tomllib.loads(shown)
    assert read_text(shown.encode()).settings == DEFAULT_SETTINGS
