"""No password from `.env` reaches a viewer, a plan or the JSON of `up`, and masked text is never stored."""

import json

import pytest
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.cli.compose.parse import parse_stack
from pyswarm.cli.library.projects.summary import ServiceSummary, Summary
from pyswarm.cli.library.projects.summary_output import summary_json
from pyswarm.common.specs.differences import differences
from pyswarm.common.specs.masking import masked_labels, masked_spec
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.manager.api.access.redaction import redact
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.spec import ContainerSpec, HealthConfig, ServiceSpec, TaskSpec
from pyswarm.proto.model.users import UserRole

PLACES = [
    "command: redis-server --requirepass ${PW}",
    "command: ['${PW}']",
    "command: ['-p${PW}', '--password=${PW}']",
    "entrypoint: [sh, -c, 'PASSWORD=${PW} exec server']",
    "environment: {URL: 'redis://:${PW}@cache'}",
    "healthcheck: {test: 'redis-cli -a ${PW} ping'}",
    "healthcheck: {test: [CMD, redis-cli, -a, '${PW}', ping]}",
    "healthcheck: {test: [HTTP, '80/health?key=${PW}']}",
    "post_start: [{command: 'login ${PW}'}]",
    "post_start: [{command: login, environment: {KEY: '${PW}'}}]",
    "pre_stop: [{command: 'logout ${PW}'}]",
    "labels: {note: '${PW}'}",
    "deploy: {labels: {note: '${PW}'}}",
    "deploy: {labels: {traefik.http.middlewares.staff.basicauth.users: 'me:${PW}'}}",
    "deploy: {labels: {traefik.http.middlewares.a.forwardauth.address: 'http://me:${PW}@auth'}}",
    "logging: {driver: splunk, options: {splunk-url: 'https://logs.test', splunk-token: '${PW}'}}",
    "volumes: ['share:/share']",
]
SHARE = "volumes: {share: {driver_opts: {type: cifs, device: //nas.test/share, o: 'password=${PW}'}}}"


def spec_with(place: str, password: str) -> ServiceSpec:
    text = f"services:\n  cache:\n    image: registry.test/cache\n    {place}\n{SHARE}"
    (spec,) = parse_stack([("stack.yml", text)], stack="shop", environment={"PW": password}).services
    return spec


@pytest.mark.parametrize("place", PLACES)
def test_a_substituted_password_is_shown_only_to_operators_who_inspect(place: str) -> None:
    old, new = spec_with(place, "planted1"), spec_with(place, "planted2")
    service = replace(a_service(), spec=new, previous_spec=old)

    for subject in (service, a_revision(service)):
        assert "planted" not in repr(redact(subject, UserRole.VIEWER, None))
    assert "planted" in repr(redact(service, UserRole.OPERATOR, None))
    assert "planted" not in json.dumps(summary_json(Summary("shop", (ServiceSummary(new.name, "create", spec=new),))))


@pytest.mark.parametrize("place", PLACES)
def test_a_plan_names_the_change_of_a_password_but_not_its_values(place: str) -> None:
    without, old, new = spec_with("init: false", ""), spec_with(place, "planted1"), spec_with(place, "planted2")

    (line,) = differences(old, new)
    assert line.endswith("changed")
    assert "planted" not in repr((line, differences(without, new), differences(new, without)))


@pytest.mark.parametrize("place", PLACES)
def test_a_masked_spec_cannot_be_written_back(place: str) -> None:
    spec = spec_with(place, "planted")
    validate_service_spec(spec)
    with pytest.raises(InvalidArgument, match=r"contains \(hidden\), so the spec was copied"):
        validate_service_spec(masked_spec(spec))


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("redis-cli -a two words --no-auth-warning ping", "redis-cli -a (hidden) --no-auth-warning (hidden)"),
        ("/bin/check --port=80 || exit 1", "/bin/check --port=(hidden) || (hidden)"),
        ("KEY=value check", "(hidden)"),
        ("mysqladmin -pvalue= -u", "mysqladmin (hidden) -u"),
    ],
)
def test_a_command_keeps_its_program_and_the_names_of_its_options(line: str, shown: str) -> None:
    spec = ServiceSpec(task_template=TaskSpec(ContainerSpec(healthcheck=HealthConfig(("CMD-SHELL", line)))))
    assert masked_spec(spec).task_template.container_spec.healthcheck.test == ("CMD-SHELL", shown)


def test_labels_that_programs_read_keep_their_values() -> None:
    labels = {
        "com.docker.stack.namespace": "shop",
        "traefik.http.routers.auth.rule": "Host(`shop.test`)",
        "prometheus-job": "web",
        "backup": "true",
    }
    assert masked_labels(labels) == labels
