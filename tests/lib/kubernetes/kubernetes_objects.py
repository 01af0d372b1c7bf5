"""Build small Kubernetes objects for tests of the translator, and translate them."""

from typing import Any

import pytest
import yaml
from lib.kubernetes.manifests import parse_manifests

from pyswarm.cli.compose import StackFile
from pyswarm.cli.kubernetes.kinds import KINDS
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ServiceSpec

Object = dict[str, Any]


def an_object(kind: str, name: str = "web", *, metadata: Object | None = None, **fields: Any) -> Object:
    return {
        "apiVersion": KINDS[kind].versions[0],
        "kind": kind,
        "metadata": {"name": name, **(metadata or {})},
        **fields,
    }


def a_workload(
    kind: str = "Deployment",
    name: str = "web",
    *,
    app: str = "",
    metadata: Object | None = None,
    pod: Object | None = None,
    container: Object | None = None,
    **spec: Any,
) -> Object:
    """Return a workload whose pods have the label `app`, which is its name by default."""
    labels = {"app": app or name}
    pod_spec = {"containers": [{"name": "main", "image": "registry.test/app:1", **(container or {})}], **(pod or {})}
    if kind == "Pod":
        return an_object(kind, name, metadata={"labels": labels, **(metadata or {})}, spec=pod_spec)
    template = {"template": {"metadata": {"labels": labels}, "spec": pod_spec}}
    inner = {"jobTemplate": {"spec": template}, "schedule": "@daily"} if kind == "CronJob" else template
    return an_object(kind, name, metadata=metadata, spec={**inner, **spec})


def a_service(name: str = "web", *ports: Object, app: str = "web", **spec: Any) -> Object:
    return an_object("Service", name, spec={"selector": {"app": app}, "ports": list(ports), **spec})


def mounting(**source: Any) -> Object:
    """Return the arguments of `a_workload` for a pod that mounts this volume at /data."""
    mounts = [{"name": "data", "mountPath": "/data"}]
    return {"pod": {"volumes": [{"name": "data", **source}]}, "container": {"volumeMounts": mounts}}


def text_of(*objects: object) -> str:
    return yaml.dump_all(objects, Dumper=yaml.CSafeDumper, sort_keys=False)


def stack_of(*objects: object, **options: Any) -> StackFile:
    return parse_manifests(text_of(*objects), **options)


def services_of(*objects: object, **options: Any) -> dict[str, ServiceSpec]:
    return {spec.name.removeprefix("shop_"): spec for spec in stack_of(*objects, **options).services}


def warnings_of(*objects: object, **options: Any) -> str:
    return "\n".join(stack_of(*objects, **options).warnings)


def refusal_of(*objects: object, **options: Any) -> str:
    """Return the error's message and remedy."""
    with pytest.raises(InvalidStackFile) as raised:
        stack_of(*objects, **options)
    assert raised.value.remedy
    return f"{raised.value.message}\n{raised.value.remedy}"
