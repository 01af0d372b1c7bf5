"""The keys and value forms of the Compose specification, compared with what Docker Compose 5.5 makes of them.

`docker compose config` accepted or refused each row as its table says. Where it prints two forms differently, such as
`pids_limit` and `deploy.resources.limits.pids`, the row follows from what the keys mean.
"""

import json
from typing import Any

import pytest
import yaml

from pyswarm.cli.compose import StackFile, known_keys, merged_text, parse_stack
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.resources import PIDS_MAX, Resources
from pyswarm.proto.model.spec import ContainerSpec

KEYS = {
    "TOP": "configs include models name networks secrets services version volumes",
    "SERVICE": """annotations attach blkio_config build cap_add cap_drop cgroup cgroup_parent command configs
        container_name cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset
        credential_spec depends_on deploy develop device_cgroup_rules devices dns dns_opt dns_search domainname
        entrypoint env_file environment expose extends external_links extra_hosts gpus group_add healthcheck hostname
        image init ipc isolation label_file labels links logging mac_address mem_limit mem_reservation mem_swappiness
        memswap_limit models network_mode networks oom_kill_disable oom_score_adj pid pids_limit platform ports
        post_start pre_start pre_stop privileged profiles provider pull_policy pull_refresh_after read_only restart
        runtime scale secrets security_opt shm_size stdin_open stop_grace_period stop_signal storage_opt sysctls tmpfs
        tty ulimits use_api_socket user userns_mode uts volumes volumes_from working_dir""",
    "BIND": "create_host_path propagation recursive selinux",
    "BLKIO": "device_read_bps device_read_iops device_write_bps device_write_iops weight weight_device",
    "CREDENTIAL_SPEC": "config file registry",
    "DEPENDENCY": "condition required restart",
    "DEPLOY": "endpoint_mode labels mode placement replicas resources restart_policy rollback_config update_config",
    "DEVICE": "permissions source target",
    "DEVICE_REQUEST": "capabilities count device_ids driver options",
    "ENV_FILE": "format path required",
    "HEALTHCHECK": "disable interval retries start_interval start_period test timeout",
    "IPAM": "config driver options",
    "LIMITS": "cpus memory pids",
    "LOGGING": "driver options",
    "MOUNT": "bind consistency image read_only source target tmpfs type volume",
    "NETWORK": "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name",
    "NETWORK_USE": """aliases driver_opts gw_priority interface_name ipv4_address ipv6_address link_local_ips
        mac_address priority""",
    "PAYLOAD": "content driver driver_opts environment external file labels name template_driver",
    "PAYLOAD_USE": "gid mode source target uid",
    "PLACEMENT": "constraints max_replicas_per_node preferences",
    "PORT": "app_protocol host_ip mode name protocol published target",
    "PRE_START": "command environment image per_replica privileged user working_dir",
    "PRE_STOP": "command environment privileged user working_dir",
    "RESERVATIONS": "cpus devices generic_resources memory",
    "RESTART_POLICY": "condition delay max_attempts window",
    "SUBNET": "aux_addresses gateway ip_range subnet",
    "TMPFS": "mode size",
    "UPDATE_CONFIG": "delay failure_action max_failure_ratio monitor order parallelism",
    "VOLUME": "driver driver_opts external labels name",
    "VOLUME_OPTIONS": "labels nocopy subpath",
}

FULL = """
services:
  web:
    image: a
    configs: [{source: site}]
    devices: [{source: /dev/fuse, target: /dev/fuse}]
    env_file: [{path: app.env}]
    gpus: [{count: 1}]
    networks: {back: {}}
    ports: [{target: 80}]
    secrets: [{source: key}]
    volumes: [{type: volume, source: data, target: /data}, {type: bind, source: /a, target: /b}]
networks: {back: {}}
volumes: {data: {}}
secrets: {key: {file: key}}
configs: {site: {file: site}}
"""

AS_IF_ABSENT = {
    '""': """/version /name cgroup_parent command configs.0.target configs.0.uid configs.0.gid cpuset
        credential_spec.config credential_spec.file credential_spec.registry deploy.endpoint_mode deploy.mode
        deploy.restart_policy.condition deploy.rollback_config.failure_action deploy.update_config.failure_action
        dns dns_search domainname env_file.0.format gpus.0.driver hostname ipc isolation logging.driver
        mac_address network_mode networks.back.interface_name networks.back.ipv4_address networks.back.ipv6_address
        networks.back.mac_address pid platform ports.0.app_protocol ports.0.mode ports.0.name ports.0.protocol
        ports.0.published pull_refresh_after restart runtime secrets.0.target secrets.0.uid secrets.0.gid stop_signal
        tmpfs user userns_mode uts volumes.0.consistency volumes.0.volume.subpath volumes.1.bind.propagation working_dir
        /networks.back.name /networks.back.driver /networks.back.ipam.driver /volumes.data.name /volumes.data.driver
        /secrets.key.name /secrets.key.driver /secrets.key.template_driver /configs.site.name
        /configs.site.template_driver""",
    "[]": """/include annotations blkio_config.device_read_bps blkio_config.device_read_iops
        blkio_config.device_write_bps blkio_config.device_write_iops blkio_config.weight_device cap_add cap_drop command
        depends_on deploy.labels deploy.placement.constraints deploy.placement.preferences
        deploy.resources.reservations.devices deploy.resources.reservations.generic_resources device_cgroup_rules dns
        dns_opt dns_search environment expose external_links extra_hosts gpus.0.capabilities
        gpus.0.options group_add healthcheck.test label_file labels links models networks.back.aliases
        networks.back.link_local_ips post_start pre_start pre_stop profiles security_opt sysctls tmpfs volumes_from
        volumes.0.volume.labels /networks.back.ipam.config /networks.back.labels /volumes.data.labels
        /secrets.key.labels /configs.site.labels""",
    "{}": """/models annotations blkio_config credential_spec depends_on deploy deploy.labels deploy.placement
        deploy.resources deploy.resources.limits deploy.resources.reservations deploy.restart_policy
        deploy.rollback_config deploy.update_config develop environment extra_hosts gpus.0.options healthcheck labels
        logging logging.options models networks.back.driver_opts storage_opt sysctls ulimits volumes.0.bind
        volumes.0.image volumes.0.tmpfs volumes.0.volume /networks.back.driver_opts /networks.back.ipam
        /networks.back.ipam.options /networks.back.labels /volumes.data.driver_opts /volumes.data.labels
        /secrets.key.driver_opts /secrets.key.labels /configs.site.labels""",
    "null": "/include command deploy develop entrypoint",
    '[""]': "dns dns_opt dns_search environment labels deploy.labels sysctls tmpfs",
    "0": """cpu_count cpu_percent cpus mem_limit memswap_limit networks.back.gw_priority networks.back.priority
        pids_limit""",
    "-1": "mem_swappiness memswap_limit",
    "false": "use_api_socket",
}
"""The values that Compose accepts and that ask for nothing, with their paths in FULL; `/` begins at the top level."""

EQUIVALENT = [
    ("environment: {A: true, B: False, C: TRUE, D: yes}", "environment: [A=true, B=false, C=true, D=yes]"),
    ("environment: {A: '', B: tRue}", "environment: [A=, B=tRue]"),
    ("labels: {traefik.enable: true, b: null}", "labels: [traefik.enable=true, b=]"),
    ("deploy: {labels: {a: false}}", "deploy: {labels: [a=false]}"),
    ("environment: [A=^a$, B=$1 $(date) $ x]", "environment: [A=^a$$, B=$$1 $$(date) $$ x]"),
    ("user: '${U:-$2y}'", "user: $$2y"),
    ("logging: {options: {tag: null}}", "logging: {options: {tag: ''}}"),
    ("extra_hosts: {db: [10.0.0.2, '::1']}", "extra_hosts: ['db=10.0.0.2', 'db=::1']"),
    ("stop_grace_period: 1w2d3h", "stop_grace_period: 219h"),
    ("healthcheck: {interval: 1d}", "healthcheck: {interval: 24h}"),
    ("healthcheck: {disable: true, test: [CMD, x], interval: 1s}", "healthcheck: {disable: true}"),
    ("ports: [':443:443']", "ports: ['443:443']"),
    ("ports: ['::443']", "ports: ['443']"),
    ("ports: ['0:443']", "ports: ['443']"),
    ("ports: ['80:80/']", "ports: ['80:80']"),
    ("ports: ['80:80', {target: 80, published: 80}]", "ports: ['80:80']"),
    (
        "ports: ['80:80', '[::]:80:80', {target: 80, published: 80}]",
        "ports: ['80:80'], deploy: {labels: [com.pyswarm.ports.public=80/tcp]}",
    ),
    ("ports: [{target: 80, published: 8000-8002}]", "ports: ['8000-8002:80']"),
    ("volumes: ['/a:/b', '/a:/b']", "volumes: ['/a:/b']"),
    ("secrets: [{source: key, mode: '440'}]", "secrets: [{source: key, mode: 0440}]"),
    ("secrets: [{source: key, mode: 288}]", "secrets: [{source: key, mode: 0440}]"),
    ("pids_limit: 50", "deploy: {resources: {limits: {pids: 50}}}"),
    ("pids_limit: -1", "deploy: {resources: {limits: {pids: -1}}}"),
    ("cpus: 0.5, mem_limit: 1g", "deploy: {resources: {limits: {cpus: '0.5', memory: 1g}}}"),
    ("mem_limit: 1g, deploy: {resources: {limits: {memory: 1024m}}}", "mem_limit: 1g"),
    ("mem_limit: 1g, memswap_limit: 1g", "mem_limit: 1g"),
    ("scale: 0", "deploy: {replicas: 0}"),
    ("scale: 3, deploy: {replicas: 3}", "scale: 3"),
    ("pull_policy: always", ""),
    ("pull_policy: missing", ""),
    ("runtime: runc", ""),
    (
        "platform: linux/arm64/v8, deploy: {placement: {constraints: [node.role==worker]}}",
        "deploy: {placement: {constraints: [node.role==worker, node.platform.os==linux, node.platform.arch==arm64]}}",
    ),
    ("entrypoint: [], command: [ls, /]", "entrypoint: [ls, /]"),
    ("entrypoint: '', command: ls /", "entrypoint: [ls, /]"),
    ("entrypoint: [''], command: [ls, /]", "entrypoint: [ls, /]"),
    ("entrypoint: null, command: [ls, /]", "command: [ls, /]"),
]

REFUSED_BY_BOTH = [
    ("scale: 2, deploy: {replicas: 3}", "scale contradicts services.web.deploy.replicas"),
    ("pids_limit: 5, deploy: {resources: {limits: {pids: 6}}}", "pids_limit contradicts"),
    ("cpus: 1, deploy: {resources: {limits: {cpus: '2'}}}", "cpus contradicts"),
    ("mem_limit: 1g, deploy: {resources: {limits: {memory: 2g}}}", "mem_limit contradicts"),
    ("mem_limit: ''", "is not a size"),
    ("environment: [true]", "must be a string"),
    ("command: [echo, true]", "must be a string"),
    ("volumes: [{type: '', source: /a, target: /b}]", "has no type"),
    ("user: '${A B}'", "invalid interpolation"),
]

REFUSED_ONLY_HERE = [
    # Compose loads these, and the Docker daemon then refuses the container.
    ("mem_limit: 1g, memswap_limit: 64m", "memswap_limit must be at least the memory limit"),
    ("memswap_limit: 1g", "memswap_limit must be at least the memory limit"),
    ("entrypoint: ['']", "there is no command"),
    ("working_dir: app", "relative"),
    # These would lose data, part of a password, or a restriction.
    ("volumes: ['/a:/data', '/b:/data']", "the target of two mounts"),
    ("volumes: [{type: volume, source: '', target: /data}]", "has an empty source"),
    ("environment: [HASH=$2y$05$abc]", "invalid interpolation"),
    ("pull_policy: never", "pull_policy is not supported"),
    ("runtime: runsc", "runtime is not supported"),
    # A constraint needs both parts.
    ("platform: linux", "must be OS/ARCHITECTURE"),
]


def file_with(keys: str) -> str:
    return f"services: {{web: {{image: a, {keys}}}}}\nsecrets: {{key: {{file: key}}}}\n"


def parsed(text: str) -> StackFile:
    return parse_stack([("f", text)], stack="s", environment={}, read_text=lambda _: "A=1")


def result_of(text: str) -> tuple[object, ...]:
    stack = parsed(text)
    payloads = [(each.name, each.labels, each.template_driver) for each in (*stack.secrets, *stack.configs)]
    return stack.services, stack.networks, payloads, stack.warnings


def container_with(keys: str) -> ContainerSpec:
    return parsed(file_with(keys)).services[0].task_template.container_spec


def full_with(path: str, value: str) -> str:
    document: Any = yaml.load(FULL, yaml.CSafeLoader)
    *parents, last = (path[1:] if path.startswith("/") else f"services.web.{path}").split(".")
    parent = document
    for key in parents:
        parent = parent[int(key)] if key.isdigit() else parent.setdefault(key, {})
    parent[last] = json.loads(value)
    return json.dumps(document)


@pytest.mark.parametrize("section", KEYS)
def test_every_key_of_the_specification_is_known(section: str) -> None:
    assert set(KEYS[section].split()) - getattr(known_keys, section).all_keys == set()


@pytest.mark.long
@pytest.mark.parametrize("value", AS_IF_ABSENT)
def test_a_value_that_asks_for_nothing_changes_nothing(value: str) -> None:
    expected = result_of(FULL)
    for path in AS_IF_ABSENT[value].split():
        assert result_of(full_with(path, value)) == expected, path


@pytest.mark.long
@pytest.mark.parametrize(("keys", "plain"), EQUIVALENT)
def test_a_form_means_what_it_means_to_compose(keys: str, plain: str) -> None:
    expected = result_of(file_with(plain))
    assert result_of(file_with(keys)) == expected
    assert result_of(merged_text([("f", file_with(keys))], environment={})) == expected, "after `stack config`"


@pytest.mark.parametrize(("keys", "message"), [*REFUSED_BY_BOTH, *REFUSED_ONLY_HERE])
def test_a_form_is_refused_with_its_position(keys: str, message: str) -> None:
    with pytest.raises(InvalidStackFile, match=f"^f:1:.*{message}"):
        parsed(file_with(keys))


@pytest.mark.parametrize(
    ("keys", "limits"),
    [
        ("mem_limit: 64m, memswap_limit: 96m", Resources(memory_bytes=64 << 20, swap_bytes=32 << 20)),
        ("mem_limit: 64m, memswap_limit: -1", Resources(memory_bytes=64 << 20, swap_bytes=-1)),
        ("pids_limit: -1", Resources(pids=PIDS_MAX)),
    ],
)
def test_limits_apply_to_a_service_and_to_a_sidecar(keys: str, limits: Resources) -> None:
    task = parsed(file_with(f"{keys}, sidecars: {{side: {{image: b, {keys}}}}}")).services[0].task_template
    assert (task.resources.limits, task.companions[0].resources.limits) == (limits, limits)


@pytest.mark.parametrize("value", ["[]", "''", "['']"])
def test_an_empty_entrypoint_without_a_command_is_refused(value: str) -> None:
    with pytest.raises(InvalidStackFile, match="entrypoint is empty and there is no command"):
        parsed(file_with(f"entrypoint: {value}"))


def test_an_external_secret_is_used_even_if_it_has_a_file() -> None:
    stack = parsed("services: {web: {image: a, secrets: [key]}}\nsecrets: {key: {file: key, external: true}}")
    assert (stack.secrets, stack.services[0].task_template.container_spec.secrets[0].secret_name) == ((), "key")
    assert stack.warnings == ("f:2:17: secrets.key.file is ignored: an external one keeps its stored content",)


def test_numbers_in_variables_stay_as_they_are_written() -> None:
    """Compose makes 1.1 and 8 of them."""
    assert container_with("environment: {VERSION: 1.10, UMASK: 010}").env == ("VERSION=1.10", "UMASK=010")


def test_a_host_name_may_have_underscores() -> None:
    container = container_with("hostname: _a_b, domainname: c_d.test")
    assert (container.hostname, container.domainname) == ("_a_b", "c_d.test")


@pytest.mark.parametrize("version", ["2", "'2.4'", "'3.8'"])
def test_the_version_has_no_effect(version: str) -> None:
    assert result_of(f"version: {version}\n{FULL}") == result_of(FULL)


def test_booleans_are_printed_as_the_strings_that_docker_requires() -> None:
    text = merged_text([("f", file_with("environment: {A: True}, labels: {a.b: false}, tty: true"))], environment={})
    web = yaml.safe_load(text)["services"]["web"]
    assert (web["environment"], web["labels"], web["tty"]) == ({"A": "true"}, {"a.b": "false"}, True)


def test_a_service_with_a_dot_keeps_its_name_on_the_network() -> None:
    stack = parsed(
        "services:\n  db.main: {image: a}\n"
        "  web: {image: a, depends_on: [db.main], deploy: {placement: {affinities: [service==db.main]}}}\n"
    )
    db, web = stack.services
    assert (db.name, db.task_template.networks[0].aliases) == ("s_db_main", ("db.main",))
    assert [each.service for each in web.depends_on] == ["s_db_main"]
    assert web.task_template.placement.affinities == ("service==s_db_main",)
    assert stack.on_default_network == {"s_db_main", "s_web"}


def test_two_services_that_would_get_one_name_are_refused() -> None:
    with pytest.raises(InvalidStackFile, match=r"f:1:29: services\.a_b and services\.a\.b would both be named s_a_b"):
        parsed("services: {a.b: {image: a}, a_b: {image: a}}")
