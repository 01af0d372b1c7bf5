"""Several files become one stack as Compose merges them: what a later file does not name stays."""

import pytest

from pyswarm.cli.compose import parse_stack
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig, LogDriver, ServiceSpec


def service(*bodies: str, name: str = "web") -> ServiceSpec:
    """Return one service that each file describes by one more line; the first has its image."""
    texts = [f"services:\n  {name}:\n    {body}\n" for body in ("image: web:1", *bodies)]
    texts[0] += "secrets: {key: {external: true}, new: {external: true}}\n"
    files = [(f"{number}.yaml", text) for number, text in enumerate(texts)]
    variables = {"a.env": "A=1\nB=1\n", "b.env": "B=2\n"}
    (spec,) = parse_stack(files, stack="s", environment={}, read_text=variables.__getitem__).services
    return spec


def merged(*bodies: str, name: str = "web") -> ContainerSpec:
    return service(*bodies, name=name).task_template.container_spec


@pytest.mark.parametrize("name", ["test", "command", "labels", "canary"])
def test_a_service_is_merged_whatever_it_is_called(name: str) -> None:
    found = merged("environment: {A: 1}", "command: run", name=name)
    assert (found.image, found.env, found.args) == ("web:1", ("A=1",), ("run",))


@pytest.mark.parametrize("later", ["env_file: b.env", "env_file: [b.env]"])
def test_env_files_accumulate(later: str) -> None:
    assert merged("env_file: a.env", later).env == ("A=1", "B=2")


def test_dns_servers_add_up_in_either_syntax() -> None:
    found = merged("dns: 10.0.0.1", "dns: [10.0.0.2]", "dns_search: a.example", "dns_search: b.example")
    assert (found.dns_servers, found.dns_search) == (("10.0.0.1", "10.0.0.2"), ("a.example", "b.example"))


def test_kernel_settings_add_up_in_either_spelling() -> None:
    found = merged("sysctls: {net.core.somaxconn: 1}", "sysctls: [net.ipv4.tcp_syncookies=0]")
    assert found.sysctls == {"net.core.somaxconn": "1", "net.ipv4.tcp_syncookies": "0"}


def test_changing_the_log_driver_drops_the_earlier_options() -> None:
    syslog = "logging: {driver: syslog, options: {syslog-address: 'udp://10.0.0.1:514'}}"
    assert service(syslog, "logging: {driver: json-file}").task_template.log_driver == LogDriver("json-file")
    more = service("logging: {driver: json-file, options: {max-size: 1m}}", "logging: {options: {max-file: 2}}")
    assert more.task_template.log_driver == LogDriver("json-file", {"max-size": "1m", "max-file": "2"})


def test_a_later_file_disables_a_check() -> None:
    found = merged("healthcheck: {test: ., interval: 5s}", "healthcheck: {disable: true}")
    assert found.healthcheck == HealthConfig(("NONE",))
    kept = merged("healthcheck: {test: .}", "healthcheck: {disable: false}")
    assert kept.healthcheck == HealthConfig(("CMD-SHELL", "."))


def test_a_later_file_overrides_the_secret_at_a_path() -> None:
    found = merged("secrets: [{source: key, mode: 0400}]", "secrets: [{source: new, target: key, mode: 0440}]")
    assert [(s.secret_name, s.file.name, s.file.mode) for s in found.secrets] == [("new", "key", 0o440)]


@pytest.mark.parametrize(
    ("bodies", "position"),
    [
        (["volumes: ['/a:/a', '/srv:/proc']", "user: app"], "1.yaml:3:24"),
        (["volumes: ['/srv:/proc']", "volumes: ['/a:/a']"], "1.yaml:3:15"),
        (["volumes: ['/a:/a']", "volumes: ['/srv:/proc']", "user: app"], "2.yaml:3:15"),
        (["volumes: [{type: bind, source: /srv, target: /proc}]", "user: app"], "1.yaml:3:15"),
    ],
)
def test_an_invalid_service_is_reported_in_the_file_that_has_the_cause(bodies: list[str], position: str) -> None:
    with pytest.raises(InvalidStackFile, match=f"^{position}: services.web: a mount may not have the target /proc"):
        service(*bodies)
