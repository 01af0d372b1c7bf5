"""Where a pod's tasks run, and their names and DNS settings."""

import pytest
from lib.kubernetes.kubernetes_pods import pod_with, refusal, translated

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
CACHE = """{apiVersion: v1, kind: Pod, metadata: {name: cache, labels: {app: cache}},
    spec: {containers: [{name: c, image: registry.test/c}]}}"""
KUBE_DNS = "kube-dns.kube-system.svc.cluster.local:127.0.0.11"


def node_affinity(*requirements: str) -> str:
    """Return an affinity with one term for each requirement."""
    terms = ", ".join(f"{{matchExpressions: [{{{each}}}]}}" for each in requirements)
    return f"affinity: {{nodeAffinity: {{{REQUIRED}: {{nodeSelectorTerms: [{terms}]}}}}}}"


def pod_affinity(kind: str, apps: str, topology: str = "kubernetes.io/hostname") -> str:
    selector = f"{{matchExpressions: [{{key: app, operator: In, values: [{apps}]}}]}}"
    return f"affinity: {{{kind}: {{{REQUIRED}: [{{labelSelector: {selector}, topologyKey: {topology}}}]}}}}"


@pytest.mark.parametrize(
    ("fields", "constraints"),
    [
        ("nodeName: n1", ["node.hostname==n1"]),
        ("os: {name: linux}, nodeSelector: {kubernetes.io/os: linux}", ["node.platform.os==linux"]),
        ("nodeSelector: {example.com/disk: ssd}", ["node.labels.example.com/disk==ssd"]),
        ("nodeSelector: {node-role.kubernetes.io/control-plane: ''}", ["node.role==manager"]),
        (node_affinity("key: node-role.kubernetes.io/master, operator: DoesNotExist"), ["node.role!=manager"]),
        (node_affinity("key: zone, operator: NotIn, values: [a, b]"), ["node.labels.zone!=a", "node.labels.zone!=b"]),
        (
            node_affinity("key: kubernetes.io/arch, operator: In, values: [amd64, arm64, arm, ppc64le, s390x]"),
            ["node.platform.arch!=386", "node.platform.arch!=riscv64"],
        ),
        (
            node_affinity(*(f"key: {old}kubernetes.io/os, operator: In, values: [linux]" for old in ("", "beta."))),
            ["node.platform.os==linux"],
        ),
    ],
)
def test_node_selection_becomes_constraints(fields: str, constraints: list[str]) -> None:
    assert list(translated(pod_with(pod=fields)).task.placement.constraints) == constraints


@pytest.mark.parametrize(
    ("fields", "affinities", "per_node"),
    [
        (pod_affinity("podAntiAffinity", "web"), (), 1),
        (pod_affinity("podAntiAffinity", "web, cache"), ("service!=s_cache",), 1),
        (pod_affinity("podAntiAffinity", "web", "zone"), ("service!=s_web@node.labels.zone",), 0),
        (pod_affinity("podAffinity", "cache"), ("service==s_cache",), 0),
    ],
)
def test_pod_affinities_name_the_workloads(fields: str, affinities: tuple[str, ...], per_node: int) -> None:
    placement = translated(pod_with(pod=fields), CACHE).task.placement
    assert (placement.affinities, placement.max_replicas) == (affinities, per_node)


def test_a_local_persistent_volume_keeps_the_pod_on_its_node() -> None:
    volume = """{apiVersion: v1, kind: PersistentVolume, metadata: {name: disk}, spec: {local: {path: /disk},
        nodeAffinity: {required: {nodeSelectorTerms: [
            {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n1]}]}]}}}}"""
    claim = "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {volumeName: disk}}"
    pod = pod_with(
        "volumeMounts: [{name: v, mountPath: /v}]", "volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]"
    )
    assert translated(pod, volume, claim).task.placement.constraints == ("node.hostname==n1",)


def test_a_spread_constraint_is_a_preference() -> None:
    constraints = "[{topologyKey: zone, maxSkew: 1}, {topologyKey: kubernetes.io/hostname, maxSkew: 1}]"
    result = translated(pod_with(pod=f"topologySpreadConstraints: {constraints}"))
    assert result.task.placement.preferences == ("node.labels.zone",)
    assert "maxSkew is not enforced" in result.warnings


@pytest.mark.parametrize(
    ("kind", "fields", "hostname", "domain"),
    [
        ("Deployment", "", "web-{{.Task.ID}}", ""),
        ("Deployment", "hostname: h, subdomain: d", "h", "d.default.svc.cluster.local"),
        ("Deployment", "hostname: h, subdomain: d, setHostnameAsFQDN: true", "h.d.default.svc.cluster.local", ""),
        ("StatefulSet", "hostname: h, subdomain: d", "web-{{.Task.Ordinal}}", "peers.default.svc.cluster.local"),
        ("StatefulSet", "hostnameOverride: a.example", "a.example", ""),
        ("DaemonSet", "hostNetwork: true", "", ""),
    ],
)
def test_host_names(kind: str, fields: str, hostname: str, domain: str) -> None:
    main = translated(pod_with(pod=fields), kind=kind).main
    assert (main.hostname, main.domainname) == (hostname, domain)


def test_hosts_and_dns_settings() -> None:
    fields = """hostAliases: [{ip: '::1', hostnames: [a, b]}], dnsPolicy: None, dnsConfig: {nameservers: [192.0.2.1],
        searches: [x.example.], options: [{name: ndots, value: '2'}, {name: edns0}]}"""
    main = translated(pod_with(pod=fields)).main
    assert main.extra_hosts == ("a:::1", "b:::1", KUBE_DNS)
    assert (main.dns_servers, main.dns_search) == (("192.0.2.1",), ("x.example",))
    assert main.dns_options == ("ndots:2", "edns0")


def test_a_pod_on_the_hosts_network_is_warned_that_it_cannot_resolve_services() -> None:
    probe = "livenessProbe: {httpGet: {host: 127.0.0.1, port: 80}}"
    result = translated(pod_with(probe, "hostNetwork: true, dnsPolicy: ClusterFirstWithHostNet"), kind="DaemonSet")
    assert result.main.extra_hosts == ()
    assert "cannot resolve the names of Services" in result.warnings


@pytest.mark.parametrize(
    ("container", "fields", "expected"),
    [
        ("", node_affinity("key: zone, operator: In, values: [a, b]"), "values has alternatives"),
        ("", node_affinity(*(f"key: {k}, operator: In, values: [a]" for k in "xy")), "Terms has alternatives"),
        ("", node_affinity("key: gpu, operator: Exists"), "Exists is not supported for gpu"),
        ("", pod_affinity("podAffinity", "absent"), "must match exactly one workload in the input, but matches 0"),
        ("", "dnsPolicy: None", "dnsConfig.nameservers is missing"),
        ("", f"subdomain: {'d' * 20}, setHostnameAsFQDN: true", "longer than the kernel's limit"),
        ("ports: [{containerPort: 1, hostPort: 1, hostIP: 127.0.0.1}]", "hostNetwork: true", "has no effect"),
        ("ports: [{containerPort: 1, protocol: SCTP}]", "", "SCTP is not supported"),
    ],
)
def test_refusals(container: str, fields: str, expected: str) -> None:
    assert expected in refusal(pod_with(container, fields))
