"""Generate Kubernetes manifests of any size, and turn manifests into specs as `stack deploy` does."""

from collections.abc import Sequence

from msgspec.structs import replace

from pyswarm.cli.compose import StackFile, parse_tree
from pyswarm.cli.compose.loader import parse_documents
from pyswarm.cli.kubernetes import Options, translate

OBJECTS_PER_APPLICATION = 10

_APPLICATION = """\
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web-NUMBER
  labels: {app: web-NUMBER, part-of: shop}
spec:
  replicas: 2
  selector:
    matchLabels: {app: web-NUMBER}
  template:
    metadata:
      labels: {app: web-NUMBER, part-of: shop}
      annotations: {checksum/config: 5d41402abc4b2a76b9719d911017c592}
    spec:
      serviceAccountName: web-NUMBER
      initContainers:
        - {name: migrate, image: registry.test/web:1, args: [migrate]}
      containers:
        - name: web
          image: registry.test/web:1
          args: [--database, $(DATABASE)]
          ports:
            - {name: http, containerPort: 8080}
          env:
            - {name: DATABASE, value: db-NUMBER-0.db-NUMBER}
            - name: PASSWORD
              valueFrom:
                secretKeyRef: {name: db-NUMBER, key: password}
          readinessProbe:
            httpGet: {path: /ready, port: http}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: settings, mountPath: /etc/web}
            - {name: cache, mountPath: /cache}
      volumes:
        - {name: settings, configMap: {name: web-NUMBER}}
        - {name: cache, emptyDir: {}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db-NUMBER}
spec:
  serviceName: db-NUMBER
  replicas: 3
  selector:
    matchLabels: {app: db-NUMBER}
  template:
    metadata:
      labels: {app: db-NUMBER, part-of: shop}
    spec:
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      containers:
        - name: db
          image: registry.test/db:1
          envFrom:
            - secretRef: {name: db-NUMBER}
          livenessProbe:
            tcpSocket: {port: 5432}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: v1
kind: Service
metadata: {name: web-NUMBER}
spec:
  type: NodePort
  selector: {part-of: shop, app: web-NUMBER}
  ports:
    - {port: 80, targetPort: http}
---
apiVersion: v1
kind: Service
metadata: {name: db-NUMBER}
spec:
  clusterIP: None
  selector: {part-of: shop, app: db-NUMBER}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web-NUMBER}
data:
  web.conf: |
    listen 8080;
    root $HOME/www;
---
apiVersion: v1
kind: Secret
metadata: {name: db-NUMBER}
data: {password: aHVudGVyMg==}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: web-NUMBER}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db-NUMBER}
spec:
  minAvailable: 2
  selector:
    matchLabels: {app: db-NUMBER}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web-NUMBER}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web-NUMBER}
  maxReplicas: 5
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db-NUMBER}
spec:
  podSelector:
    matchLabels: {app: db-NUMBER}
  ingress:
    - ports: [{port: 5432}]
    - {}
"""


def generated_manifests(objects: int) -> str:
    """Return applications of ten objects each: a web server with its database and what charts add to them."""
    return "".join(_APPLICATION.replace("NUMBER", str(n)) for n in range(objects // OBJECTS_PER_APPLICATION))


def parse_manifests(
    text: str, *, stack: str = "shop", namespace: str = "", networks: Sequence[str] = (), skips: Sequence[str] = ()
) -> StackFile:
    """Return the validated stack, with the translation's warnings first."""
    documents = parse_documents(text, "app.yaml", [])
    translation = translate(documents, Options(stack, namespace, networks, skips))
    parsed = parse_tree(translation.tree, stack=stack)
    return replace(parsed, warnings=(*translation.warnings, *parsed.warnings))
