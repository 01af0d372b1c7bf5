"""The fields of the workload kinds. Their pod templates' fields are in `pod/`."""

from collections.abc import Mapping

from pyswarm.cli.kubernetes.fields import Fields

POD_TEMPLATE = Fields("PodTemplateSpec", {"metadata": "container labels", "spec": "the task"})
JOB_TEMPLATE = Fields("JobTemplateSpec", {"spec": "the job"}, ("metadata",))

_CONTROLLER = {
    "template": "the service's tasks",
    "selector": "must match the template's labels",
    "minReadySeconds": "`delay` of `deploy.update_config`",
}
_REPLICAS = {"replicas": "`deploy.replicas`; with an autoscaler, only the initial count"}
_ONLY_ROLLING = "Use type: RollingUpdate, and deploy when you want the tasks replaced."

DEPLOYMENT_SPEC = Fields(
    "DeploymentSpec",
    supported={
        **_CONTROLLER,
        **_REPLICAS,
        "strategy": "`deploy.update_config` and `rollback_config`",
        "progressDeadlineSeconds": "`progress_deadline` of `deploy.update_config`",
    },
    without_effect=("revisionHistoryLimit",),
    refused={
        "paused": "Remove it. `pyswarm service update --pause SERVICE` pauses an update.",
        "rollbackTo": "Remove it, and use `pyswarm service rollback SERVICE`.",
    },
    defaults={"paused": ("false",)},
)
DEPLOYMENT_STRATEGY = Fields(
    "DeploymentStrategy",
    {"type": "`Recreate` stops all tasks at once", "rollingUpdate": "the order and parallelism of updates"},
)
ROLLING_UPDATE = Fields(
    "RollingUpdateDeployment",
    {
        "maxSurge": "start-first, this many at once",
        "maxUnavailable": "stop-first, this many at once, without a surge or with a writable claim or a host port",
    },
)
STATEFUL_SET_SPEC = Fields(
    "StatefulSetSpec",
    supported={
        **_CONTROLLER,
        **_REPLICAS,
        "serviceName": "the domain of the tasks' names: NAME-ORDINAL.SERVICE",
        "podManagementPolicy": "`deploy.stable_slots`: `ordered` or `parallel`",
        "updateStrategy": "stop-first, from the highest ordinal",
        "volumeClaimTemplates": "a local volume for each slot: STACK_CLAIM-NAME-ORDINAL; a job may mount it too",
        "persistentVolumeClaimRetentionPolicy": "volumes are always kept",
        "ordinals": "must start at 0",
    },
    without_effect=("revisionHistoryLimit",),
)
STATEFUL_SET_STRATEGY = Fields(
    "StatefulSetUpdateStrategy",
    supported={"rollingUpdate": "the parallelism of updates"},
    refused={"type": _ONLY_ROLLING},
    defaults={"type": ("RollingUpdate",)},
)
STATEFUL_SET_ROLLING_UPDATE = Fields(
    "RollingUpdateStatefulSetStrategy",
    supported={"maxUnavailable": "`parallelism` of `deploy.update_config`"},
    refused={"partition": "Remove it: an update replaces all replicas."},
    defaults={"partition": ("0",)},
)
RETENTION_POLICY = Fields(
    "StatefulSetPersistentVolumeClaimRetentionPolicy",
    warned=dict.fromkeys(("whenDeleted", "whenScaled"), "volumes stay until you remove them"),
    defaults=dict.fromkeys(("whenDeleted", "whenScaled"), ("Retain",)),
)
ORDINALS = Fields(
    "StatefulSetOrdinals", refused={"start": "Remove it: ordinals start at 0."}, defaults={"start": ("0",)}
)
DAEMON_SET_SPEC = Fields(
    "DaemonSetSpec",
    supported={**_CONTROLLER, "updateStrategy": "`deploy.update_config` and `rollback_config`"},
    without_effect=("revisionHistoryLimit", "templateGeneration"),
)
DAEMON_SET_STRATEGY = Fields(
    "DaemonSetUpdateStrategy",
    supported={"rollingUpdate": "as for a Deployment; a percentage means one node at a time, and 100% all"},
    refused={"type": _ONLY_ROLLING},
    defaults={"type": ("RollingUpdate",)},
)
REPLICA_SET_SPEC = Fields("ReplicaSetSpec", {**_CONTROLLER, **_REPLICAS})
REPLICATION_CONTROLLER_SPEC = Fields("ReplicationControllerSpec", REPLICA_SET_SPEC.supported)

_NOT_INDEXED = "Remove it: indexed Jobs are not supported."
JOB_SPEC = Fields(
    "JobSpec",
    supported={
        "template": "the job's tasks",
        "completions": "`deploy.replicas`; without it, `parallelism` tasks run once each",
        "parallelism": "`deploy.max_concurrent`",
        "backoffLimit": "`max_attempts` of `deploy.restart_policy`, for each completion",
        "activeDeadlineSeconds": "`deploy.time_limit`",
        "suspend": "a suspended Job is left out, with a warning",
    },
    without_effect=("selector", "manualSelector", "podReplacementPolicy"),
    warned={
        "ttlSecondsAfterFinished": "a finished job stays until you remove it",
        "podFailurePolicy": "every failure is retried, up to backoffLimit",
    },
    refused={
        "completionMode": _NOT_INDEXED,
        "backoffLimitPerIndex": _NOT_INDEXED,
        "maxFailedIndexes": _NOT_INDEXED,
        "successPolicy": _NOT_INDEXED,
        "managedBy": "Remove it: there are no other job controllers.",
        "scheduling": "Remove it: tasks are scheduled one by one.",
    },
    defaults={"completionMode": ("NonIndexed",), "managedBy": ("kubernetes.io/job-controller",)},
)
CRON_JOB_SPEC = Fields(
    "CronJobSpec",
    {
        "jobTemplate": "the job",
        "schedule": "`cron` of `deploy.schedule`",
        "timeZone": "`time_zone`; the default is UTC",
        "concurrencyPolicy": "`concurrency`",
        "startingDeadlineSeconds": "`missed_run_window`; the default is a day",
        "suspend": "`suspend`",
        "successfulJobsHistoryLimit": "`keep_completed`",
        "failedJobsHistoryLimit": "`keep_failed`",
    },
)

SPECS: Mapping[str, Fields] = {
    "Deployment": DEPLOYMENT_SPEC,
    "StatefulSet": STATEFUL_SET_SPEC,
    "DaemonSet": DAEMON_SET_SPEC,
    "ReplicaSet": REPLICA_SET_SPEC,
    "ReplicationController": REPLICATION_CONTROLLER_SPEC,
    "Job": JOB_SPEC,
    "CronJob": CRON_JOB_SPEC,
}
