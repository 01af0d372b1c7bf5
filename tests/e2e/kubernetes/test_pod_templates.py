"""A pod template with the features that charts use runs as it would in Kubernetes, on a lab of one host."""

from collections.abc import Iterator

import pytest
from lib.applications import talker
from lib.labs.cluster import Cluster
from lib.labs.startup import formed_lab

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(300)]

SERVICE = "shop_web"

MANIFESTS = r"""
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data:
  greeting: GREETING
  start.sh: |
    #!/bin/sh
    printf '%s\n' "$@" > /www/arguments
    trap exit TERM
    httpd -f -h /www -p 80 & wait
---
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: "pa$$(s){{", blank: ""}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      securityContext: {runAsUser: 1001, runAsGroup: 1002, fsGroup: 2002, runAsNonRoot: true}
      initContainers:
        - name: prepare
          image: IMAGE
          command: [sh, -c, "echo prepare > /work/generated.conf"]
          volumeMounts: &work [{name: work, mountPath: /work}]
        - name: native
          image: IMAGE
          restartPolicy: Always
          command: [sh, -c, "sleep 0.5; echo native >> /work/generated.conf; exec sleep 1000"]
          startupProbe: {exec: {command: [grep, native, /work/generated.conf]}, periodSeconds: 1}
          volumeMounts: *work
        - name: finish
          image: IMAGE
          command: [sh, -c, "echo finish >> /work/generated.conf; mkdir /work/www; touch /work/www/READY"]
          volumeMounts: *work
      containers:
        - name: app
          image: IMAGE
          command: [/etc/app/start.sh]
          args: [$(URL), $$(URL), $(POD), $(UNKNOWN)]
          ports: [{name: http, containerPort: 80}]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: URL, valueFrom: {secretKeyRef: {name: db, key: password}}}
            - {name: URL, value: "db://$(URL)@{$(IP)}/{{.Name}}"}
          resources: {limits: {memory: 64Mi}}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          livenessProbe: {tcpSocket: {port: http}, initialDelaySeconds: 600, periodSeconds: 1}
          readinessProbe: {httpGet: {port: http, path: /ready}, periodSeconds: 1, failureThreshold: 1}
          volumeMounts:
            - {name: app, mountPath: /etc/app}
            - {name: work, mountPath: /etc/app/generated.conf, subPath: generated.conf}
            - {name: private, mountPath: /etc/app/private}
            - {name: absent, mountPath: /etc/app/absent}
            - {name: app, mountPath: /greeting, subPath: greeting}
            - {name: work, mountPath: /www, subPath: www}
            - {name: work, mountPath: /logs, subPathExpr: logs/$(POD)}
        - name: logs
          image: IMAGE
          command: [sleep, "1000"]
          volumeMounts: *work
      volumes:
        - {name: work, emptyDir: {}}
        - {name: app, configMap: {name: app, defaultMode: 0550}}
        - {name: absent, secret: {secretName: absent, optional: true}}
        - name: private
          projected:
            defaultMode: 0400
            sources:
              - secret: {name: db}
              - downwardAPI: {items: [{path: pod/name, fieldRef: {fieldPath: metadata.name}}]}
""".replace("IMAGE", talker.IMAGE)


def deploy(cluster: Cluster, manifests: str, *flags: str, greeting: str = "hello", ready_file: str = "ready") -> None:
    text = manifests.replace("GREETING", greeting).replace("READY", ready_file)
    cluster.lab.host("m1").run("pyswarm", "stack", "deploy", *flags, "-c", "-", "shop", input=text, timeout_seconds=60)


def shell(cluster: Cluster, script: str) -> list[str]:
    (task,) = cluster.running(SERVICE)
    return cluster.pyswarm("exec", task.id, "sh", "-ec", script, on="m1").splitlines()


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with formed_lab(managers=1, workers=0) as lab:
        talker.push(lab)
        cluster = Cluster(lab)
        deploy(cluster, MANIFESTS)  # it returns long before the liveness probe's initial delay is over
        yield cluster


def test_the_process_gets_its_arguments(cluster: Cluster) -> None:
    hostname, address, *arguments = shell(cluster, "hostname; hostname -i; cat /www/arguments")
    assert arguments == ["db://pa$$(s){{@{" + address + "}/{{.Name}}", "$(URL)", hostname, "$(UNKNOWN)"]


def test_init_containers_run_in_order_and_wait_for_a_native_sidecar(cluster: Cluster) -> None:
    assert shell(cluster, "cat /etc/app/generated.conf") == ["prepare", "native", "finish"]


def test_files_have_their_content_mode_and_group(cluster: Cluster) -> None:
    script = "cd /etc/app; stat -c '%a %u:%g %s' private/password private/blank; ls -A absent; cat private/pod/name"
    assert shell(cluster, script) == ["440 0:2002 9", "440 0:2002 0", *shell(cluster, "hostname")]


def test_a_sub_path_can_be_named_after_the_pod(cluster: Cluster) -> None:
    (hostname,) = shell(cluster, "touch /logs/file; hostname")
    found = cluster.pyswarm("service", "exec", "--container", "logs", SERVICE, "ls", f"/work/logs/{hostname}", on="m1")
    assert found.split() == ["file"]


def test_the_container_is_confined(cluster: Cluster) -> None:
    script = "id -u; id -G; grep -E '^(CapBnd|NoNewPrivs|Seccomp):' /proc/1/status | cut -f2; touch /x || echo no"
    assert shell(cluster, f"exec 2>/dev/null; {script}") == ["1001", "1002 2002", "0" * 16, "1", "2", "no"]


def test_a_changed_config_map_restarts_the_task_only_if_it_is_mounted_with_sub_path(cluster: Cluster) -> None:
    (first,) = cluster.running(SERVICE)
    deploy(cluster, MANIFESTS, greeting="second")
    assert shell(cluster, "cat /greeting") == ["second"]
    assert [task.id for task in cluster.running(SERVICE)] != [first.id]

    in_place_only = "\n".join(line for line in MANIFESTS.splitlines() if "/greeting" not in line)
    deploy(cluster, in_place_only, greeting="second")
    before = [task.id for task in cluster.running(SERVICE)]
    deploy(cluster, in_place_only, greeting="third")
    cluster.until(lambda: shell(cluster, "cat /etc/app/greeting") == ["third"], "the file to be replaced")
    assert [task.id for task in cluster.running(SERVICE)] == before


def test_an_update_waits_for_the_readiness_probe(cluster: Cluster) -> None:
    before = [task.id for task in cluster.running(SERVICE)]
    deploy(cluster, MANIFESTS, "--detach", ready_file="not-ready")
    cluster.until(
        lambda: any("404" in task.error for task in cluster.replicas(SERVICE)), "the new task's probe to fail"
    )
    assert [task.id for task in cluster.running(SERVICE)] == before
