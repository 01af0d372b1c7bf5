"""Containers, their order, probes, hooks, resources and security contexts."""

import subprocess
from pathlib import Path

import pytest
from lib.kubernetes.kubernetes_pods import pod_with, refusal, translated

from pyswarm.common.specs.privileges import privileges_of
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import HealthConfig
from pyswarm.proto.model.states import CompanionKind
from pyswarm.worker.agent.healthcheck.state import HealthState, after_probe, effective, initial_health

MIB = 1024**2
SEVERAL = """
securityContext: {runAsUser: 5, runAsGroup: 6, fsGroup: 0, supplementalGroups: [7, 010], runAsNonRoot: true}
initContainers:
  - {name: second, image: registry.test/a, securityContext: {runAsUser: 0, runAsNonRoot: false}}
  - {name: proxy, image: registry.test/b, restartPolicy: Always, resources: {limits: {memory: 64Mi}}}
  - {name: first, image: registry.test/c}
containers:
  - {name: logs, image: registry.test/d, env: [{name: A, value: a}], lifecycle: {preStop: {sleep: {seconds: 7}}}}
  - {name: app, image: registry.test/e}
"""


def test_a_minimal_pod_gets_kubernetes_defaults_and_no_warning() -> None:
    result = translated(
        pod_with("imagePullPolicy: Always, resources: {}, securityContext: {}", "dnsPolicy: ClusterFirst")
    )
    assert (result.task.companions, result.task.main_container, result.warnings) == ((), "", "")
    assert result.main.stop_grace_period_seconds == 30
    assert effective(result.main.healthcheck, HealthConfig(test=("CMD", "of-the-image"))) is None


@pytest.mark.parametrize(("keys", "mode"), [("hostUsers: false", "auto"), ("hostUsers: true", "host"), ("", "")])
def test_host_users_selects_the_user_namespace(keys: str, mode: str) -> None:
    result = translated(pod_with("", keys))
    assert (result.main.user_namespace, result.warnings) == (mode, "")


@pytest.mark.parametrize(
    ("resources", "limit_bytes", "warning"),
    [
        ("limits: {ephemeral-storage: 1G}", 10**9, ""),
        ("limits: {ephemeral-storage: 1Mi}", 16 * MIB, "is raised to the smallest limit, 16MiB"),
        ("requests: {ephemeral-storage: 1Gi}", 0, "disk space is not reserved"),
    ],
)
def test_ephemeral_storage_limits_the_writable_layer(resources: str, limit_bytes: int, warning: str) -> None:
    result = translated(pod_with(f"resources: {{{resources}}}"))
    assert result.main.layer_limit_bytes == limit_bytes
    assert warning in result.warnings if warning else not result.warnings


def test_containers_keep_their_order_and_inherit_nothing() -> None:
    task = translated(SEVERAL).task
    init, sidecar = CompanionKind.INIT, CompanionKind.SIDECAR
    assert task.main_container == "logs"
    assert [(each.name, each.kind) for each in task.companions] == [
        ("second", init),
        ("proxy", sidecar),
        ("first", init),
        ("app", sidecar),
    ]
    assert {each.container_spec.env for each in task.companions} == {()}
    assert task.companions[1].resources.reservations.memory_bytes == 64 * MIB


def test_an_annotation_chooses_the_main_container() -> None:
    task = translated(SEVERAL, annotations="{kubectl.kubernetes.io/default-container: app}").task
    assert (task.main_container, task.companions[-1].name) == ("app", "logs")
    assert task.container_spec.drain_delay_seconds == 7


def test_a_containers_security_context_overrides_the_pods() -> None:
    result = translated(SEVERAL)
    init = result.task.companions[0].container_spec
    assert (result.main.user, result.main.groups, result.main.run_as_non_root) == ("5:6", ("7", "8"), True)
    assert (init.user, init.run_as_non_root, result.task.fs_group) == ("0:6", False, "0")


def test_a_group_without_a_user_does_not_make_the_container_root() -> None:
    result = translated(pod_with("securityContext: {runAsGroup: 6}"))
    assert (result.main.user, result.main.groups) == ("", ("6",))
    assert "runAsGroup becomes an additional group" in result.warnings


def test_the_restricted_pod_security_standard_needs_no_privilege() -> None:
    context = """{allowPrivilegeEscalation: false, privileged: false, readOnlyRootFilesystem: true, runAsNonRoot: true,
        capabilities: {drop: [ALL], add: [NET_BIND_SERVICE]}, seccompProfile: {type: RuntimeDefault},
        seLinuxOptions: {}, appArmorProfile: {type: RuntimeDefault}}"""
    result = translated(pod_with(f"securityContext: {context}"))
    assert (privileges_of(result.main), result.warnings) == ((), "")
    assert (result.main.capability_add, result.main.read_only) == (("NET_BIND_SERVICE",), True)


@pytest.mark.parametrize(
    ("container", "pod", "expected"),
    [
        ("securityContext: {privileged: true}", "", {"privileged", "new_privileges"}),
        ("securityContext: {allowPrivilegeEscalation: true}", "", {"new_privileges"}),
        ("securityContext: {capabilities: {add: [cap_net_admin]}}", "", {"capabilities"}),
        ("securityContext: {capabilities: {add: [NET_ADMIN], drop: [NET_ADMIN]}}", "", set()),
        ("securityContext: {procMount: Unmasked}", "", {"unconfined"}),
        ("securityContext: {appArmorProfile: {type: Localhost, localhostProfile: p}}", "", {"unconfined"}),
        ("", "securityContext: {seccompProfile: {type: Unconfined}}", {"unconfined"}),
        ("", "hostPID: true", {"namespaces"}),
        ("", "hostIPC: true", {"namespaces"}),
        ("resources: {limits: {nvidia.com/gpu: 2}}", "", {"gpus"}),
    ],
)
def test_privileges_are_subject_to_the_nodes_policy(container: str, pod: str, expected: set[str]) -> None:
    privileges = privileges_of(translated(pod_with(container, pod)).main)
    assert {privilege.setting for privilege in privileges} - {""} == expected


@pytest.mark.parametrize(
    ("cpu", "memory", "millis", "size"),
    [
        ("250m", "128Mi", 250, 128 * MIB),
        (".5", "129e6", 500, 129_000_000),
        ("2", "1.5G", 2000, 1_500_000_000),
        ("100u", "128974848000m", 1, 123 * MIB),
        ("1e0", "1Mi", 1000, 6 * MIB),
        ("0", "0", 0, 0),
    ],
)
def test_quantities(cpu: str, memory: str, millis: int, size: int) -> None:
    resources = translated(pod_with(f"resources: {{limits: {{cpu: {cpu}, memory: {memory}}}}}")).task.resources
    assert resources.limits == Resources(millis * 10**6, size)


def test_a_limit_without_a_request_is_the_request() -> None:
    container = "resources: {limits: {cpu: 1, memory: 1Gi}, requests: {cpu: 0}}"
    assert translated(pod_with(container)).task.resources.reservations == Resources(0, 1024 * MIB)


def test_the_pods_resources_are_those_of_its_only_container() -> None:
    assert translated(pod_with(pod="resources: {limits: {cpu: 1}}")).task.resources.limits.nano_cpus == 10**9
    assert "resources is ignored" in translated(SEVERAL + "resources: {limits: {cpu: 1}}").warnings


@pytest.mark.parametrize(
    ("action", "test"),
    [
        ("httpGet: {port: web}", ("HTTP", "8080/")),
        ("httpGet: {port: 443, scheme: HTTPS, path: 'a b/é?x=%20#top'}", ("HTTPS", "443/a%20b/%C3%A9?x=%20")),
        ("tcpSocket: {port: web}, periodSeconds: 0", ("TCP", "8080")),
        ("grpc: {port: 9000, service: shop.Cart}", ("GRPC", "9000/shop.Cart")),
        ("exec: {command: [test, -f, '']}", ("CMD", "test", "-f", "")),
    ],
)
def test_probes_have_kubernetes_defaults(action: str, test: tuple[str, ...]) -> None:
    main = translated(pod_with(f"ports: [{{name: web, containerPort: 8080}}], readinessProbe: {{{action}}}")).main
    assert main.readiness == HealthConfig(test, interval_seconds=10, timeout_seconds=1, retries=3)


def test_a_probe_can_repeat_a_header() -> None:
    probe = "httpGet: {port: 80, httpHeaders: [{name: A, value: b}, {name: A, value: c}]}"
    assert translated(pod_with(f"livenessProbe: {{{probe}}}")).main.healthcheck.headers == ("A: b", "A: c")


def test_a_startup_probe_extends_the_start_period() -> None:
    container = """livenessProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 7},
        startupProbe: {tcpSocket: {port: 80}, initialDelaySeconds: 1, periodSeconds: 5, failureThreshold: 30}"""
    main = translated(pod_with(container)).main
    assert (main.healthcheck.start_period_seconds, main.readiness) == (158, HealthConfig())


@pytest.mark.parametrize("liveness", ["", "livenessProbe: {tcpSocket: {port: 80}}"])
def test_a_startup_probe_holds_back_the_start_and_has_no_effect_after_it(liveness: str) -> None:
    result = translated(pod_with(f"startupProbe: {{httpGet: {{port: 80}}}}, {liveness}"))
    check = result.main.readiness if liveness else result.main.healthcheck
    assert check.test == ("HTTP", "80/")
    health = after_probe(initial_health(0, was_passing=False), check, passed=True, output="", now=1)
    for day in range(1, 1000):
        health = after_probe(health, check, passed=False, output="", now=day * 86400)
    assert health.verdict is HealthState.PASSING
    assert ("does not restart a container" in result.warnings) == (not liveness)


def test_hooks() -> None:
    main = translated(pod_with("lifecycle: {preStop: {exec: {command: [kill, $$]}}, stopSignal: SIGQUIT}")).main
    assert (main.pre_stop, main.stop_signal) == (("kill", "$$"), "SIGQUIT")
    main = translated(pod_with("lifecycle: {preStop: {sleep: {seconds: 9}}}", "terminationGracePeriodSeconds: 4")).main
    assert (main.pre_stop, main.drain_delay_seconds, main.stop_grace_period_seconds) == ((), 4, 4)


@pytest.mark.parametrize("program", ["curl", "wget"])
def test_an_http_hook_uses_the_client_that_the_image_has(program: str, tmp_path: Path) -> None:
    hook = """httpGet: {port: 81, path: '/quit?a=1&b=$x', httpHeaders: [{name: A, value: "it's"}]}"""
    command = translated(pod_with(f"lifecycle: {{preStop: {{{hook}}}}}")).main.pre_stop
    (tmp_path / program).write_text('#!/bin/sh\nprintf "%s\\n" "$@"\n')
    (tmp_path / program).chmod(0o755)
    output = subprocess.run(command, env={"PATH": str(tmp_path)}, capture_output=True, text=True, check=True).stdout
    assert output.splitlines()[-3:] == ["--header", "A: it's", "http://127.0.0.1:81/quit?a=1&b=$x"]


@pytest.mark.parametrize(
    ("container", "pod", "expected"),
    [
        ("lifecycle: {postStart: {exec: {command: [a]}}}", "", "lifecycle.postStart is not supported"),
        ("livenessProbe: {httpGet: {port: web}}", "", 'names "web", which is not a port of this container'),
        ("livenessProbe: {httpGet: {port: 80, host: other}}", "", "httpGet.host is not supported"),
        ("livenessProbe: {periodSeconds: 5}", "", "livenessProbe has none of exec, httpGet"),
        ("livenessProbe: {tcpSocket: {port: 1}, grpc: {port: 1}}", "", "grpc cannot be combined with tcpSocket"),
        ("resources: {limits: {cpu: 1}, requests: {cpu: 2}}", "", "requests.cpu is more than its limit"),
        ("resources: {limits: {memory: 1GB}}", "", "must be a quantity"),
        ("resources: {limits: {hugepages-2Mi: 2Mi}}", "", "is not a supported resource"),
        ("securityContext: {runAsUser: 0}", "securityContext: {runAsNonRoot: true}", "which runAsNonRoot forbids"),
        ("securityContext: {fsGroup: 1}", "", "fsGroup is not a field of SecurityContext"),
        ("securityContext: {seccompProfile: {type: Localhost, localhostProfile: p}}", "", "cannot be read from"),
        ("", "hostUsers: never", "hostUsers must be true or false"),
        ("", "runtimeClassName: gvisor", 'runtimeClassName "gvisor" is not supported'),
        ("", "initContainers: [{name: app, image: registry.test/a}]", 'repeats the name "app"'),
        ("", "initContainers: [{name: a}]", "initContainers[0].image is missing"),
        ("", "initContainers: [{name: a, image: a, readinessProbe: {grpc: {port: 1}}}]", "not allowed in an init"),
    ],
)
def test_refusals(container: str, pod: str, expected: str) -> None:
    assert expected in refusal(pod_with(container, pod))


def test_a_job_cannot_have_two_main_containers() -> None:
    assert "not supported in a job" in refusal(SEVERAL + "restartPolicy: Never", kind="Job")
