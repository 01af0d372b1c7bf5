"""Translate a PodSpec: choose the main container, order its companions, and add the settings of the whole pod."""

from pyswarm.cli.kubernetes.fields import Fields
from pyswarm.cli.kubernetes.nodes import Value, seconds, table
from pyswarm.cli.kubernetes.pod.containers import CONTAINER, Container, PodScope, Role, translate_container
from pyswarm.cli.kubernetes.pod.downward_api import DownwardApi
from pyswarm.cli.kubernetes.pod.network import host_keys
from pyswarm.cli.kubernetes.pod.placement import placement_keys
from pyswarm.cli.kubernetes.pod.resources import read_resources
from pyswarm.cli.kubernetes.pod.security import PodSecurity
from pyswarm.cli.kubernetes.pod.volumes import PodVolumes
from pyswarm.cli.kubernetes.pod_interface import Pod, PodContext
from pyswarm.cli.kubernetes.reader import Reader, suggestion
from pyswarm.proto.model.spec import COMPANIONS_MAX

DEFAULT_CONTAINER = "kubectl.kubernetes.io/default-container"
GRACE_SECONDS_DEFAULT = 30

_INJECTION_ANNOTATIONS = (
    "sidecar.istio.io/inject",
    "linkerd.io/inject",
    "consul.hashicorp.com/connect-inject",
    "vault.hashicorp.com/agent-inject",
    "dapr.io/enabled",
)
_PLAIN_RUNTIME_CLASSES = ("runc", "crun", "nvidia")
"""Runtime classes that add no isolation beyond that of pyswarm's runtime. GPUs do not need a runtime class here."""
_NO_PRIORITIES = "priority classes are not translated"

POD_SPEC = Fields(
    "PodSpec",
    supported={
        "containers": f"the first, or the one that `{DEFAULT_CONTAINER}` names, is the main container; the others are "
        "`sidecars`",
        "initContainers": "`pre_start`",
        "volumes": "see Volume; a volume that no container mounts has no effect",
        "restartPolicy": "`deploy.restart_policy`",
        "activeDeadlineSeconds": "`deploy.time_limit` of a Pod that is a job; otherwise ignored, with a warning",
        "terminationGracePeriodSeconds": "`stop_grace_period`; 30 s by default",
        "serviceAccountName": "refused if the account is bound to a role",
        "serviceAccount": "as `serviceAccountName`",
        "securityContext": "see PodSecurityContext",
        "resources": "those of a pod's only container; ignored with a warning if it has several",
        "hostname": "`hostname`",
        "subdomain": "`domainname`",
        "setHostnameAsFQDN": "`hostname` includes the domain",
        "hostnameOverride": "`hostname`, without a domain",
        "hostAliases": "`extra_hosts`",
        "dnsPolicy": "with `None`, the name servers are `dns`",
        "dnsConfig": "see PodDNSConfig",
        "hostNetwork": "`network_mode: host`",
        "hostPID": "`pid: host`",
        "hostIPC": "`ipc: host`",
        "hostUsers": "`userns_mode`: `auto` for `false`, and `host` for `true`",
        "nodeName": "a constraint on `node.hostname`",
        "nodeSelector": "constraints",
        "os": "a constraint on `node.platform.os`",
        "affinity": "see Affinity",
        "topologySpreadConstraints": "a spread preference, with a warning",
    },
    without_effect=("automountServiceAccountToken",),
    warned={
        "enableServiceLinks": "variables such as NAME_SERVICE_HOST are not set; connect to the Service's name",
        "evictionResponders": "nothing is notified before a task is moved",
        "imagePullSecrets": "use `pyswarm login` for private registries",
        "overhead": "only the containers' resources are reserved",
        "preemptionPolicy": _NO_PRIORITIES,
        "priority": _NO_PRIORITIES,
        "priorityClassName": _NO_PRIORITIES,
        "readinessGates": "only probes decide whether a task is ready",
        "schedulerName": "there is only one scheduler",
        "schedulingGroup": "tasks are scheduled one by one",
        "shareProcessNamespace": "each container sees only its own processes",
        "tolerations": "nodes have no taints",
    },
    refused={
        "ephemeralContainers": "Remove them, and debug with `pyswarm service exec`.",
        "resourceClaims": "Request GPUs with resources.limits: {nvidia.com/gpu: 1}.",
        "runtimeClassName": "There is only one runtime: remove it if the pod may run without that sandbox.",
        "schedulingGates": "Remove them, and deploy the workload when it should start.",
    },
    defaults={
        "enableServiceLinks": ("false",),
        "preemptionPolicy": ("PreemptLowerPriority",),
        "priority": ("0",),
        "runtimeClassName": _PLAIN_RUNTIME_CLASSES,
        "schedulerName": ("default-scheduler",),
        "shareProcessNamespace": ("false",),
    },
)


def translate_pod(spec: Reader, context: PodContext) -> Pod:
    """Return the service's keys. Errors and warnings go to the reader's report."""
    spec.check(POD_SPEC)
    _warn_about_injection(spec, context)
    init_readers, readers = spec.children("initContainers", CONTAINER), spec.children("containers", CONTAINER)
    if not _check_containers(spec, init_readers, readers, is_job=context.is_job):
        return Pod({}, {})
    main_reader = _main_container(spec, readers, context)
    scope = _scope(spec, context, [*init_readers, *readers])
    steps = [translate_container(reader, _init_role(reader), scope) for reader in init_readers]
    main = translate_container(main_reader, Role.MAIN, scope)
    sidecars = [translate_container(reader, Role.SIDECAR, scope) for reader in readers if reader is not main_reader]
    containers = (main, *steps, *sidecars)
    grace_seconds = spec.integer("terminationGracePeriodSeconds", GRACE_SECONDS_DEFAULT)
    # Sidecars stop after the main container, so delaying the main container's stop delays all of them.
    drain_seconds = min(grace_seconds, max(container.sleep_seconds for container in containers))
    service: dict[str, Value] = {
        **main.keys,
        **host_keys(spec, context),
        **scope.security.service_keys(),
        "stop_grace_period": seconds(grace_seconds),
        "drain_delay": seconds(drain_seconds) if drain_seconds else None,
        "main_container": main.name if steps or sidecars else None,
        "pre_start": [_step(step) for step in steps],
        "sidecars": {item.name: table({**item.keys, "resources": item.resources}, item.location) for item in sidecars},
    }
    return Pod(
        service=service,
        deploy={
            "resources": main.resources,
            "placement": placement_keys(spec, context, scope.volumes.node_selectors()),
        },
        ports=tuple(port for container in containers for port in container.ports),
        host_network=scope.host_network,
        labels=scope.volumes.labels(),
        plain_passwords=tuple(dict.fromkeys(name for container in containers for name in container.plain_passwords)),
    )


def _warn_about_injection(spec: Reader, context: PodContext) -> None:
    for name in _INJECTION_ANNOTATIONS:
        if context.annotations.get(name, context.labels.get(name)) in ("true", "enabled"):
            spec.warn("", f"gets no injected sidecar: {name} needs a Kubernetes admission webhook")


def _check_containers(spec: Reader, init_readers: list[Reader], readers: list[Reader], *, is_job: bool) -> bool:
    """Report errors in the list of containers, and return whether they can be translated."""
    if not readers:
        spec.error("containers", "has no container", "Add a container with a name and an image.")
        return False
    if (count := len(init_readers) + len(readers)) > COMPANIONS_MAX + 1:
        remedy = f"Use at most {COMPANIONS_MAX + 1}, including init containers."
        spec.error("containers", f"has too many containers: {count}", remedy)
        return False
    if is_job and len(readers) > 1:
        spec.error(
            "containers",
            "has several containers, which is not supported in a job: its task ends when one container does",
            "Move the others to initContainers, with restartPolicy: Always for those that run beside the main one.",
        )
    names: set[str] = set()
    for reader in (*init_readers, *readers):
        name = reader.required_text("name")
        if name and name in names:
            reader.error("name", f'repeats the name "{name}"', "Give each container of a pod its own name.")
        names.add(name)
    return True


def _main_container(spec: Reader, readers: list[Reader], context: PodContext) -> Reader:
    by_name = {reader.text("name"): reader for reader in readers}
    requested = context.annotations.get(DEFAULT_CONTAINER, "")
    if requested and requested not in by_name:
        hint = suggestion(requested, by_name)
        spec.warn("containers", f"lacks the one that {DEFAULT_CONTAINER} names, so the first is the main one. {hint}")
    return by_name.get(requested, readers[0]) if requested else readers[0]


def _scope(spec: Reader, context: PodContext, readers: list[Reader]) -> PodScope:
    resources = read_resources(spec, readers)
    downward_api = DownwardApi(spec, context, resources)
    security = PodSecurity(spec, context.annotations)
    return PodScope(
        context=context,
        downward_api=downward_api,
        resources=resources,
        security=security,
        volumes=PodVolumes(spec, context, downward_api, fs_group=security.fs_group),
        host_network=spec.flag("hostNetwork"),
        has_service_links=spec.flag("enableServiceLinks", default=True),
    )


def _init_role(container: Reader) -> Role:
    return Role.SIDECAR if container.text("restartPolicy") == "Always" else Role.INIT


def _step(container: Container) -> Value:
    kind = {"sidecar": True} if container.role is Role.SIDECAR else {"per_replica": True}
    keys = {"name": container.name, **kind, "inherit": False, **container.keys, "resources": container.resources}
    return table(keys, container.location)
