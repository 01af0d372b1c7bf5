"""A viewer reads no value that a manifest has substituted."""

import pytest
from lib.kubernetes.kubernetes_pods import config_map, pod_with, translated
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.manager.api.access.redaction import redact
from pyswarm.proto.model.users import UserRole

CONTAINER = """
env: [{name: PASSWORD, value: 'planted {{one}} $x'}, {name: DIRECTORY, value: planted-two}, %s],
envFrom: [{configMapRef: {name: settings}}],
command: [sh, -c, 'login -p$(TOKEN) && exec server'],
args: ['--password=$(PASSWORD)', '$(TOKEN)', --verbose, '$(POD)'],
livenessProbe: {exec: {command: [check, '$(PASSWORD)']}},
readinessProbe: {httpGet: {port: 80, httpHeaders: [{name: Authorization, value: planted-four}]}},
lifecycle: {preStop: {httpGet: {port: 80, path: /quit, httpHeaders: [{name: X-Key, value: "it's planted"}]}}},
volumeMounts: [{name: data, mountPath: /data, subPathExpr: '$(DIRECTORY)'}]
"""


@pytest.mark.parametrize(
    "variable", ["{name: POD, value: web}", "{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}"]
)
def test_a_viewer_reads_nothing_that_a_manifest_substituted(variable: str) -> None:
    pod = pod_with(CONTAINER % variable, "volumes: [{name: data, emptyDir: {}}]")
    stored = translated(pod, config_map("settings", "{TOKEN: planted-three}")).main
    service = a_service(container=stored)
    service = replace(service, previous_spec=service.spec)
    for subject in (service, a_revision(service)):
        assert "planted" not in repr(redact(subject, UserRole.VIEWER, None))
        assert redact(subject, UserRole.OPERATOR, None) == subject
    shown = redact(service, UserRole.VIEWER, None).spec.task_template.container_spec
    assert shown.command == ("sh", "-c", "(hidden) && (hidden)")
    assert shown.args[:3] == ("--password=(hidden)", "(hidden)", "--verbose")
