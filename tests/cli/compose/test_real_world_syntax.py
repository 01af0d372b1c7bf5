"""Syntax found in public projects' Compose files, and how Docker interprets it."""

from typing import Any

import pytest
import yaml

from pyswarm.cli.compose import merged_text, parse_stack
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import PortConfig, RestartPolicy, ServiceSpec
from pyswarm.proto.model.states import FailureAction, PublishMode, RestartCondition


def service(body: str, *later: str, top: str = "", **environment: str) -> tuple[ServiceSpec, tuple[str, ...]]:
    """Return the one service that these files describe, and the warnings."""
    files = [
        (f"{n}.yaml", f"services:\n  web:\n    image: web:1\n    {each}\n{top}")
        for n, each in enumerate((body, *later))
    ]
    parsed = parse_stack(files, stack="s", environment=environment, folder="/srv")
    (found,) = parsed.services
    return found, parsed.warnings


def refusal(body: str, **environment: str) -> InvalidStackFile:
    with pytest.raises(InvalidStackFile) as raised:
        service(body, top="volumes: {data: }\n", **environment)
    return raised.value


@pytest.mark.parametrize(
    ("restart", "policy"),
    [
        ("on-failure", RestartPolicy(condition=RestartCondition.ON_FAILURE)),
        ("on-failure:3", RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=3)),
        ("always", RestartPolicy(condition=RestartCondition.ANY)),
        ("unless-stopped", RestartPolicy(condition=RestartCondition.ANY)),
        ("no", RestartPolicy(condition=RestartCondition.NONE)),
        ('"no"', RestartPolicy(condition=RestartCondition.NONE)),
    ],
)
def test_restart_applies_without_a_restart_policy(restart: str, policy: RestartPolicy) -> None:
    found, warnings = service(f"restart: {restart}")
    assert (found.task_template.restart_policy, warnings) == (policy, ())


def test_deploy_overrides_restart_with_a_warning() -> None:
    found, warnings = service("restart: always\n    deploy: {restart_policy: {condition: none}}")
    assert found.task_template.restart_policy.condition is RestartCondition.NONE
    assert warnings == ("0.yaml:4:14: services.web.restart is ignored: deploy.restart_policy takes precedence",)


@pytest.mark.parametrize(
    ("volume", "cause"),
    [
        ("${DATA}:/data", "a variable in the source"),
        ("${DATA}/db:/data", "a variable in the source"),
        ("/srv/$DATA:/data", "a variable in the source"),
        ("{type: volume, source: '${DATA}', target: /data}", "a variable in the source"),
        ("{type: bind, source: '${DATA}/db', target: /data}", "a variable in the source"),
        ("${DATA:-}:/data", "has an empty source"),
        ("':/data'", "has an empty source"),
    ],
)
def test_a_source_emptied_by_a_variable_is_not_an_anonymous_volume(volume: str, cause: str) -> None:
    error = refusal(f"volumes: [{volume}]" if volume[0] in "{'" else f'volumes: ["{volume}"]')
    assert cause in error.message
    assert error.remedy


def test_variables_elsewhere_in_a_mount_may_be_unset() -> None:
    found, _ = service('volumes: ["/a${B:-}:/data${C}"]')
    assert [(m.source, m.target) for m in found.task_template.container_spec.mounts] == [("/a", "/data")]


@pytest.mark.parametrize(
    ("written", "value"),
    [
        ("${HASH:-$2y$05$abc}", "$2y$05$abc"),
        ("${HASH:-a$}", "a$"),
        ("${HASH:-$B/${B}}", "b/b"),
        ("${HASH:-${B}$2}", "b$2"),
        ("${B:+5$}", "5$"),
    ],
)
def test_a_default_may_contain_dollar_signs(written: str, value: str) -> None:
    assert service(f"hostname: x\n    user: '{written}'", B="b")[0].task_template.container_spec.user == value


def test_all_required_variables_are_named_at_once() -> None:
    error = refusal("user: ${A?}\n    working_dir: ${B:?the folder}\n    hostname: ${C}")
    assert error.message.splitlines() == [
        "0.yaml:4:11: required variable A is not set",
        "0.yaml:5:18: required variable B is not set: the folder",
    ]
    assert error.remedy == "Set it in the environment, or in a file: --env-file .env."


@pytest.mark.parametrize("style", [">", "|", ">-"])
def test_comments_in_a_command_are_comments(style: str) -> None:
    lines = ["serve --port 80", "# don't ask for ${MORE}", "--cache '4", "# G'", "--colour #fff"]
    block = "".join(f"\n      {line}" for line in lines)
    found, warnings = service(f"command: {style}{block}")
    cache = "4\n# G" if style == "|" else "4 # G"
    assert found.task_template.container_spec.args == ("serve", "--port", "80", "--cache", cache, "--colour", "#fff")
    assert warnings == ()


def test_env_files_in_the_long_spelling_are_read_as_compose_reads_them() -> None:
    files = {"a.env": "A='one two' # why\nB=$C\nD\n", "raw.env": "E='as it is'\n"}

    def read(name: str) -> str:
        if name not in files:
            raise FileNotFoundError(2, "No such file or directory", name)
        return files[name]

    text = """services:
  web:
    image: web:1
    env_file:
      - path: a.env
      - {path: gone.env, required: false}
      - {path: raw.env, format: raw}
      - raw.env
"""
    (found,) = parse_stack([("f", text)], stack="s", environment={"C": "c", "D": "d"}, read_text=read).services
    assert found.task_template.container_spec.env == ("A=one two", "B=c", "D=d", "E='as it is'")


@pytest.mark.parametrize(
    "port", ["0.0.0.0:8080:80", "'[::]:8080:80'", "':::8080:80'", "{target: 80, published: 8080, host_ip: 0.0.0.0}"]
)
def test_a_port_may_name_all_addresses(port: str) -> None:
    found, warnings = service(f"ports: [{port}]")
    assert (found.endpoint_spec.ports, warnings) == ((PortConfig(target_port=80, published_port=8080),), ())


def test_a_host_mode_port_may_omit_the_published_port() -> None:
    found, _ = service("ports: [{target: 80, mode: host}, {target: 81, published: 81, mode: host}]")
    assert found.endpoint_spec.ports == (
        PortConfig(target_port=80, publish_mode=PublishMode.HOST),
        PortConfig(target_port=81, published_port=81, publish_mode=PublishMode.HOST),
    )


def test_spreading_over_nodes_is_the_default() -> None:
    found, _ = service(
        "deploy: {endpoint_mode: vip, placement: {preferences: [{spread: node.labels.zone}, {spread: node.id}]}}"
    )
    assert found.task_template.placement.preferences == ("node.labels.zone",)
    assert found.endpoint_spec.mode == "vip"


def test_a_volume_name_may_contain_task_placeholders() -> None:
    found, _ = service('volumes: ["data:/data"]', top='volumes: {data: {name: "{{.Service.Name}}-{{.Task.Slot}}"}}\n')
    assert found.task_template.container_spec.mounts[0].source == "{{.Service.Name}}-{{.Task.Slot}}"


def test_env_files_that_docker_rejects_are_inlined_as_variables() -> None:
    files = {"a.env": "A='1 $x'\nB=2\n", "b.env": "B='3'\n"}
    text = """services:
  long: {image: "web:1", env_file: [{path: a.env}, b.env], environment: {C: "4"}}
  short: {image: "web:1", env_file: [a.env]}
"""
    made = yaml.safe_load(merged_text([("a", text)], environment={}, read_text=files.__getitem__))["services"]
    assert made["long"] == {"image": "web:1", "environment": ["A=1 $$x", "B='3'", "C=4"]}
    assert made["short"] == {"image": "web:1", "env_file": ["a.env"]}


def test_a_log_may_be_compressed() -> None:
    found, warnings = service('logging: {driver: json-file, options: {max-size: 10m, compress: "true"}}')
    assert found.task_template.log_driver.options == {"max-size": "10m", "compress": "true"}
    assert not warnings


def test_a_tab_after_a_value_is_whitespace() -> None:
    assert service("user:\t'7'\t# root\n    hostname: a\t")[0].task_template.container_spec.user == "7"


def test_a_later_file_gives_a_config_another_target() -> None:
    top = "configs: {site: {external: true}, other: {external: true}}\n"
    found, _ = service("configs: [{source: site, target: /a}, other]", "configs: [{source: site, target: /b}]", top=top)
    uses = found.task_template.container_spec.configs
    assert [(use.config_name, use.path) for use in uses] == [("other", "/other"), ("site", "/b")]


def test_the_merged_file_has_the_types_that_docker_requires() -> None:
    """Its schema wants numbers and flags here, and texts there, whatever a variable made of them."""
    first = """
name: shop
version: "3.8"
services:
  web:
    image: web:1
    user: 1000
    command:
    read_only: "yes"
    environment: {A: 1, B: "1", C: }
    ulimits: {nofile: "1024"}
    ports: ["8080:80", {target: 443, published: "8443", name: site, app_protocol: http}]
    volumes: [{type: tmpfs, target: /t, tmpfs: {size: 64m}}, "/a:/data"]
    deploy: {replicas: "${N}", resources: {limits: {cpus: 0.5, memory: 64M, pids: "5"}}}
    depends_on: {db: {condition: service_started}}
    x-own: {replicas: "1"}
"""
    second = 'services: {web: {ports: ["8080:81"], volumes: ["/b:/data"]}}\n'
    text = merged_text([("a", first), ("b", second)], environment={"N": "3"})
    made: dict[str, Any] = yaml.safe_load(text)
    assert made == {
        "services": {
            "web": {
                "image": "web:1",
                "user": "1000",
                "read_only": True,
                "environment": {"A": 1, "B": "1", "C": None},
                "ulimits": {"nofile": 1024},
                "ports": [{"target": 443, "published": 8443}, "8080:81"],
                "volumes": [{"type": "tmpfs", "target": "/t", "tmpfs": {"size": 67108864}}, "/b:/data"],
                "deploy": {"replicas": 3, "resources": {"limits": {"cpus": "0.5", "memory": "64M", "pids": 5}}},
                "depends_on": ["db"],
                "x-own": {"replicas": "1"},
            }
        }
    }


def test_rollback_as_the_failure_action_of_a_rollback_means_pause() -> None:
    found, warnings = service("deploy: {update_config: &both {failure_action: rollback}, rollback_config: *both}")
    assert found.update_config.failure_action is FailureAction.ROLLBACK
    assert found.rollback_config.failure_action is FailureAction.PAUSE
    (warning,) = warnings
    assert "rollback_config.failure_action: rollback is treated as pause" in warning


@pytest.mark.parametrize(
    "setting",
    [
        "mode: ''",
        "endpoint_mode: ''",
        "restart_policy: {condition: ''}",
        "update_config: {failure_action: ''}",
        "rollback_config: {failure_action: ''}",
    ],
)
def test_an_empty_string_under_deploy_is_the_default(setting: str) -> None:
    assert service(f"deploy: {{{setting}}}") == service("")
