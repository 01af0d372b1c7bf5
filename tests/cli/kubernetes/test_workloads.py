"""Workload kinds become services: modes, names, strategies, jobs, hooks, budgets, autoscalers and API access."""

from typing import Any

import pytest
from lib.kubernetes.kubernetes_objects import (
    Object,
    a_service,
    a_workload,
    an_object,
    mounting,
    refusal_of,
    services_of,
    warnings_of,
)

from pyswarm.proto.model.spec import Autoscale, CronSchedule, ReplicatedJob
from pyswarm.proto.model.states import (
    Concurrency,
    FailureAction,
    RestartCondition,
    StableSlots,
    StartCondition,
    UpdateOrder,
)

START_FIRST, STOP_FIRST = UpdateOrder.START_FIRST, UpdateOrder.STOP_FIRST


@pytest.mark.parametrize(
    ("workload", "mode", "condition"),
    [
        (a_workload("ReplicaSet"), "replicated", RestartCondition.ANY),
        (a_workload("ReplicationController", selector={"app": "web"}), "replicated", RestartCondition.ANY),
        (a_workload("DaemonSet"), "global", RestartCondition.ANY),
        (a_workload("Pod"), "replicated", RestartCondition.ANY),
        (a_workload("Pod", pod={"restartPolicy": "Never"}), "replicated-job", RestartCondition.NONE),
        (a_workload("Pod", pod={"restartPolicy": "OnFailure"}), "replicated-job", RestartCondition.ON_FAILURE),
        (a_workload("Job", backoffLimit=0), "replicated-job", RestartCondition.NONE),
    ],
)
def test_kinds_become_modes(workload: Object, mode: str, condition: RestartCondition) -> None:
    spec = services_of(workload)["web"]
    assert (spec.mode.name, spec.task_template.restart_policy.condition) == (mode, condition)


def test_labels_and_annotations_become_labels() -> None:
    workload = a_workload(metadata={"labels": {"tier": "front"}})
    workload["spec"]["template"]["metadata"]["annotations"] = {"checksum/config": "abc"}
    spec = services_of(workload)["web"]
    assert spec.labels["tier"] == "front"
    assert spec.task_template.container_spec.labels.items() >= {"app": "web", "checksum/config": "abc"}.items()


def test_names_that_a_service_cannot_have_are_adapted() -> None:
    long = "a" * 70
    names = ("web", "v1.api", f"{long}-1", f"{long}-2")
    services = services_of(a_workload("Job"), *(a_workload(name=name) for name in names))
    assert {key for key in services if len(key) < 20} == {"web", "web_job", "v1_api"}
    assert services["web_job"].mode.is_job
    assert len(services) == 5


def test_a_workload_does_not_answer_to_a_service_of_its_name_that_selects_another() -> None:
    services = services_of(a_workload(), a_workload(name="proxy"), a_service("web", app="proxy"))
    assert [key for key, spec in services.items() if "web" in spec.task_template.networks[0].aliases] == ["proxy"]


def rolling(**settings: Any) -> Object:
    return {"rollingUpdate": settings}


@pytest.mark.parametrize(
    ("workload", "order", "parallelism"),
    [
        (a_workload(), START_FIRST, 1),
        (a_workload(replicas=10), START_FIRST, 3),
        (a_workload(replicas=10, strategy=rolling(maxSurge=0)), STOP_FIRST, 2),
        (a_workload(replicas=10, strategy=rolling(maxSurge="0%", maxUnavailable=4)), STOP_FIRST, 4),
        (a_workload(replicas=3, strategy={"type": "Recreate"}), STOP_FIRST, 0),
        (a_workload(**mounting(persistentVolumeClaim={"claimName": "data"})), STOP_FIRST, 1),
        (a_workload(container={"ports": [{"containerPort": 80, "hostPort": 80}]}), STOP_FIRST, 1),
        (a_workload("DaemonSet", updateStrategy=rolling(maxUnavailable="30%")), STOP_FIRST, 1),
        (a_workload("DaemonSet", updateStrategy=rolling(maxUnavailable="100%")), STOP_FIRST, 0),
        (a_workload("DaemonSet", updateStrategy=rolling(maxSurge=2, maxUnavailable=0)), START_FIRST, 2),
        (a_workload("StatefulSet", replicas=5, updateStrategy=rolling(partition=0, maxUnavailable=2)), STOP_FIRST, 2),
    ],
)
def test_strategies(workload: Object, order: UpdateOrder, parallelism: int) -> None:
    spec = services_of(workload, an_object("PersistentVolumeClaim", "data"))["web"]
    assert (spec.update_config.order, spec.update_config.parallelism) == (order, parallelism)
    assert spec.rollback_config == spec.update_config


def test_update_timing() -> None:
    config = services_of(a_workload(minReadySeconds=7, progressDeadlineSeconds=90))["web"].update_config
    assert (config.delay_seconds, config.progress_deadline_seconds) == (7, 90)


@pytest.mark.parametrize("kind", ["Deployment", "StatefulSet", "DaemonSet"])
def test_a_rollout_retries_failed_tasks_and_has_the_default_progress_deadline(kind: str) -> None:
    config = services_of(a_workload(kind))["web"].update_config
    assert (config.failure_action, config.progress_deadline_seconds) == (FailureAction.RETRY, 600)


@pytest.mark.parametrize(
    ("workload", "expected"),
    [
        (a_workload("StatefulSet", updateStrategy={"type": "OnDelete"}), '"OnDelete" is not supported'),
        (a_workload("StatefulSet", updateStrategy=rolling(partition=1)), "partition"),
        (a_workload("StatefulSet", ordinals={"start": 1}), "ordinals start at 0"),
        (a_workload("Job", completionMode="Indexed"), "indexed Jobs"),
        (a_workload("Job", pod={"restartPolicy": "Always"}), "one of Never, OnFailure"),
        (a_workload(pod={"restartPolicy": "Never"}), "one of Always"),
        (a_workload(strategy=rolling(maxSurge="some")), "a percentage"),
        (a_workload("CronJob", schedule="often"), "five fields"),
    ],
)
def test_refusals(workload: Object, expected: str) -> None:
    assert expected in refusal_of(workload)


def test_a_stateful_set_has_stable_slots_names_and_volumes() -> None:
    workload = a_workload(
        "StatefulSet",
        "db",
        serviceName="peers",
        container={"volumeMounts": [{"name": "data", "mountPath": "/data"}]},
        volumeClaimTemplates=[{"metadata": {"name": "data"}}],
    )
    spec = services_of(workload)["db"]
    container = spec.task_template.container_spec
    assert spec.stable_slots is StableSlots.ORDERED
    assert container.hostname == "db-{{.Task.Ordinal}}"
    assert [mount.source for mount in container.mounts] == ["shop_data-db-{{.Task.Ordinal}}"]
    assert spec.task_template.networks[0].task_aliases == tuple(
        "db-{{.Task.Ordinal}}.peers" + suffix
        for suffix in ("", ".default", ".default.svc", ".default.svc.cluster.local")
    )
    assert (
        services_of(a_workload("StatefulSet", podManagementPolicy="Parallel"))["web"].stable_slots
        is StableSlots.PARALLEL
    )


def test_jobs_keep_their_counts() -> None:
    spec = services_of(a_workload("Job", completions=10, parallelism=3))["web"]
    assert spec.mode.replicated_job == ReplicatedJob(max_concurrent=3, total_completions=10)
    assert spec.task_template.restart_policy.max_attempts == 6
    assert services_of(a_workload("Job", parallelism=4))["web"].mode.replicated_job == ReplicatedJob(4, 4)
    assert "Job/later is left out" in warnings_of(a_workload(), a_workload("Job", "later", suspend=True))


def test_a_jobs_deadline_is_its_time_limit() -> None:
    assert services_of(a_workload("Job", activeDeadlineSeconds=90))["web"].time_limit_seconds == 90
    assert services_of(a_workload("Job"))["web"].time_limit_seconds == 0


def test_cron_jobs_keep_their_schedules() -> None:
    default = services_of(a_workload("CronJob", schedule="CRON_TZ=Europe/Berlin 0 3 ? * 1"))["web"].schedule
    assert default == CronSchedule("0 3 * * 1", "Europe/Berlin", Concurrency.ALLOW, 86400)
    settings = {"concurrencyPolicy": "Replace", "startingDeadlineSeconds": 9, "suspend": True}
    limits = {"successfulJobsHistoryLimit": 0, "failedJobsHistoryLimit": 5}
    schedule = services_of(a_workload("CronJob", **settings, **limits))["web"].schedule
    assert schedule == CronSchedule("@daily", "UTC", Concurrency.REPLACE, 9, 0, 5, suspended=True)


def test_install_hooks_run_in_helms_order_and_others_are_left_out() -> None:
    def hook(name: str, events: str, weight: str = "") -> Object:
        return a_workload(
            "Job", name, metadata={"annotations": {"helm.sh/hook": events, "helm.sh/hook-weight": weight}}
        )

    objects = (
        a_workload(),
        hook("a-migrate", "pre-install, pre-upgrade"),
        hook("b-create", "pre-install", "-5"),
        hook("seed", "post-install"),
        hook("smoke", "test"),
    )
    waits = {key: {d.service: d.condition for d in spec.depends_on} for key, spec in services_of(*objects).items()}
    assert waits == {
        "b-create": {},
        "a-migrate": {"shop_b-create": StartCondition.COMPLETED},
        "web": {"shop_a-migrate": StartCondition.COMPLETED},
        "seed": {"shop_a-migrate": StartCondition.COMPLETED, "shop_web": StartCondition.STARTED},
    }
    assert "Job/smoke is left out: it is a Helm hook for test" in warnings_of(*objects)


@pytest.mark.parametrize(
    ("budget", "parallelism"),
    [
        ({"maxUnavailable": 2}, 2),
        ({"maxUnavailable": "25%"}, 3),
        ({"minAvailable": "55%"}, 4),
        ({"minAvailable": 10}, 1),
    ],
)
def test_disruption_budgets_limit_moves(budget: Object, parallelism: int) -> None:
    selector = {"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["other"]}]}
    services = services_of(
        a_workload(replicas=10),
        a_workload(name="other"),
        a_workload("DaemonSet", "agent"),
        an_object("PodDisruptionBudget", spec={"selector": selector, **budget}),
    )
    assert {key: spec.move_config.parallelism for key, spec in services.items() if spec.move_config.parallelism} == {
        "web": parallelism
    }


def an_autoscaler(**spec: Any) -> Object:
    target = {"kind": "Deployment", "name": "web"}
    return an_object("HorizontalPodAutoscaler", spec={"scaleTargetRef": target, "maxReplicas": 5, **spec})


def metric(name: str, **target: Any) -> list[Object]:
    return [{"type": "Resource", "resource": {"name": name, "target": target}}]


RESOURCES = {"resources": {"requests": {"cpu": "100m"}, "limits": {"cpu": "200m", "memory": "100Mi"}}}


@pytest.mark.parametrize(
    ("spec", "expected", "warning"),
    [
        ({}, Autoscale(1, 5, cpu_percent=80), ""),
        ({"targetCPUUtilizationPercentage": 50}, Autoscale(1, 5, cpu_percent=50), ""),
        ({"metrics": metric("cpu", averageValue="150m")}, Autoscale(1, 5, nano_cpus=150_000_000), ""),
        ({"metrics": metric("cpu", averageValue="100u")}, Autoscale(1, 5, nano_cpus=1_000_000), "raised"),
        ({"metrics": metric("cpu", averageUtilization=190)}, Autoscale(1, 5, cpu_percent=180), "lowered to 90%"),
        ({"metrics": metric("memory", averageUtilization=99)}, Autoscale(1, 5, memory_percent=90), "lowered to 90%"),
        (
            {"metrics": [{"resource": {"name": "memory", "targetAverageValue": "50Mi"}}]},
            Autoscale(1, 5, memory_bytes=50 << 20),
            "",
        ),
        (
            {"minReplicas": 0, "behavior": {"scaleDown": {"stabilizationWindowSeconds": 60}}},
            Autoscale(1, 5, cpu_percent=80, scale_down_after_seconds=60),
            "raised to 1",
        ),
        ({"metrics": [{"type": "Pods", "pods": {"metric": {"name": "requests"}}}]}, None, "no usable metric"),
    ],
)
def test_autoscalers(spec: Object, expected: Autoscale | None, warning: str) -> None:
    objects = (a_workload(container=RESOURCES), an_autoscaler(**spec))
    assert services_of(*objects)["web"].autoscale == expected
    assert warning in warnings_of(*objects) if warning else not warnings_of(*objects)


def test_an_autoscaler_sets_the_initial_count_even_without_a_request() -> None:
    objects = (a_workload(), an_autoscaler(minReplicas=3))
    spec = services_of(*objects)["web"]
    assert spec.mode.replicated is not None
    assert (spec.mode.replicated.replicas, spec.autoscale) == (3, None)
    assert "the pod has no cpu request" in warnings_of(*objects)


def a_binding(**subject: str) -> Object:
    return an_object("RoleBinding", "read", roleRef={"kind": "Role", "name": "read"}, subjects=[subject])


ACCOUNT = {"kind": "ServiceAccount", "name": "default"}


@pytest.mark.parametrize(
    "subject",
    [
        ACCOUNT,
        {"kind": "Group", "name": "system:serviceaccounts"},
        {"kind": "User", "name": "system:serviceaccount:default:default"},
    ],
)
def test_a_workload_with_a_role_is_refused_until_the_binding_is_skipped(subject: dict[str, str]) -> None:
    role = an_object("Role", "read", rules=[{"verbs": ["get"], "resources": ["pods"]}])
    refusal = refusal_of(a_workload(), role, a_binding(**subject))
    assert "Deployment/web, which therefore needs the Kubernetes API" in refusal
    assert "--skip RoleBinding" in refusal
    assert list(services_of(a_workload(), role, a_binding(**subject), skips=["RoleBinding"])) == ["web"]


@pytest.mark.parametrize(
    "objects",
    [
        [a_workload(pod={"serviceAccountName": "other"})],
        [a_workload(pod={"automountServiceAccountToken": False})],
        [a_workload(), an_object("ServiceAccount", "default", automountServiceAccountToken=False)],
        [a_workload(), an_object("Role", "read", rules=[{"verbs": ["use"], "resources": ["podsecuritypolicies"]}])],
        [a_workload(metadata={"namespace": "prod"})],
    ],
)
def test_a_binding_that_gives_no_pod_access_has_no_effect(objects: list[Object]) -> None:
    assert warnings_of(*objects, a_binding(**ACCOUNT, namespace="default")) == ""


def bound_to(kind: str, name: str) -> Object:
    return an_object("RoleBinding", roleRef={"kind": kind, "name": name}, subjects=[ACCOUNT])


@pytest.mark.parametrize(
    ("kind", "name"),
    [("Role", "read"), ("Role", "view"), ("ClusterRole", "restricted"), ("ClusterRole", "system:openshift:scc:anyuid")],
)
def test_a_binding_to_a_role_that_is_not_there_causes_a_warning(kind: str, name: str) -> None:
    assert f"refers to {kind}/{name}, which is not in the input" in warnings_of(a_workload(), bound_to(kind, name))


@pytest.mark.parametrize("name", ["cluster-admin", "admin", "edit", "view", "system:auth-delegator"])
def test_a_binding_to_a_built_in_role_is_refused(name: str) -> None:
    assert "needs the Kubernetes API" in refusal_of(a_workload(), bound_to("ClusterRole", name))
