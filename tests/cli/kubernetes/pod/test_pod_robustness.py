"""Damaged pod templates get an error with a position, and large ones cost steps in proportion to their size."""

import copy
import json
import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
import yaml
from lib.complexity.growth import GROWTH_MAX, growth
from lib.kubernetes.kubernetes_pods import config_map, pod_with, secret, translated

from pyswarm.proto.errors import InvalidStackFile

pytestmark = pytest.mark.long

OBJECTS = config_map("c", "{a: A}"), secret("s", "{k: K}")
POD = """
hostname: h
subdomain: d
hostAliases: [{ip: 192.0.2.1, hostnames: [a]}]
dnsConfig: {searches: [a], options: [{name: ndots, value: "1"}]}
nodeSelector: {disk: ssd}
securityContext: {fsGroup: 1, supplementalGroups: [2], sysctls: [{name: net.core.somaxconn, value: "9"}]}
topologySpreadConstraints: [{topologyKey: zone}]
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: In, values: [a]}]}]
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: zone, labelSelector: {matchLabels: {app: web}}}]
initContainers: [{name: init, image: registry.test/a, restartPolicy: Always, startupProbe: {grpc: {port: 1}}}]
containers:
  - name: app
    image: registry.test/a
    args: [$(K)]
    ports: [{name: web, containerPort: 80, hostPort: 80}]
    envFrom: [{prefix: P, secretRef: {name: s}}]
    env:
      - {name: K, valueFrom: {secretKeyRef: {name: s, key: k}}}
      - {name: CPU, valueFrom: {resourceFieldRef: {resource: limits.cpu, divisor: 1m}}}
      - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
    resources: {limits: {cpu: 1, memory: 1Gi, nvidia.com/gpu: 1}}
    securityContext: {runAsUser: 1, capabilities: {add: [KILL]}, appArmorProfile: {type: Unconfined}}
    livenessProbe: {httpGet: {port: web, path: /, httpHeaders: [{name: A, value: b}]}, periodSeconds: 1}
    readinessProbe: {exec: {command: [a]}}
    lifecycle: {preStop: {sleep: {seconds: 1}}}
    volumeMounts:
      - {name: files, mountPath: /a}
      - {name: files, mountPath: /a/b, subPath: x}
      - {name: tmp, mountPath: /b, subPathExpr: $(POD)}
      - {name: host, mountPath: /c, mountPropagation: HostToContainer}
volumes:
  - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  - {name: host, hostPath: {path: /srv}}
  - name: files
    projected:
      defaultMode: 256
      sources:
        - configMap: {name: c, items: [{key: a, path: x/y, mode: 256}]}
        - downwardAPI: {items: [{path: l, fieldRef: {fieldPath: metadata.labels}}]}
"""
TEXTS = ("", "x", "/", "//a/.", "..", "{{", "$(K)", "a\0", "é")
VALUES = (*TEXTS, None, -1, 0, 2**31 - 1, 10**30, 0.5, True, [], [[]], [1], {})


def slots(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each mapping or list with each of its keys."""
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from slots(value[key])


def test_a_mutated_pod_is_translated_or_refused_with_a_position() -> None:
    randomness, original, outcomes = random.Random(1), yaml.safe_load(POD), set()
    translated(POD, *OBJECTS)
    for _ in range(200):
        pod = copy.deepcopy(original)
        for parent, key in randomness.sample(list(slots(pod)), 2):
            parent[key] = randomness.choice(VALUES)
        try:
            translated(json.dumps(pod), *OBJECTS)
            outcomes.add("translated")
        except InvalidStackFile as error:
            outcomes.add(error.message.partition(":")[0])
    assert outcomes == {"translated", "app.yaml"}


def each(count: int, entry: str) -> str:
    return ", ".join(entry.replace("#", str(number)) for number in range(count))


SHAPES: dict[str, Callable[[int], tuple[str, ...]]] = {
    "secrets in values": lambda count: (
        pod_with(f"envFrom: [{{secretRef: {{name: s}}}}], env: [{each(count, '{name: K#, value: x$(K#)}')}]"),
        secret("s", f"{{{each(count, 'K#: v')}}}"),
    ),
    "single files in a directory of files": lambda count: (
        pod_with(
            f"volumeMounts: [{{name: v, mountPath: /v}}, {each(count, '{name: v, mountPath: /v/x#, subPath: k#}')}]",
            "volumes: [{name: v, configMap: {name: c}}]",
        ),
        config_map("c", f"{{{each(count, 'k#: v')}}}"),
    ),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_steps_grow_with_the_pod(shape: str) -> None:
    assert growth(lambda count: partial(translated, *SHAPES[shape](count)), sizes=(30, 300)) <= GROWTH_MAX
