"""Secrets and configs as the JSON of Docker's API, and their specs from it."""

import base64
from typing import TypeVar

from pyswarm.common.docker_api.cluster.meta_json import Json, meta_json
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.proto.model.objects import Config, Secret
from pyswarm.proto.model.spec import ConfigSpec, SecretSpec

P = TypeVar("P", SecretSpec, ConfigSpec)


def payload_json(payload: Secret | Config) -> Json:
    """Return the object in Docker's JSON: a config with its data, a secret without."""
    spec: Json = {"Name": payload.spec.name, "Labels": dict(payload.spec.labels)}
    if isinstance(payload, Config):
        spec["Data"] = base64.b64encode(payload.spec.data).decode()
    if payload.spec.template_driver:
        spec["Templating"] = {"Name": payload.spec.template_driver}
    return {**meta_json(payload), "Spec": spec}


def read_payload(body: RecordingObject, kind: type[P]) -> P:
    """Raises InvalidArgument naming the member that is malformed or not supported."""
    templating = body.inner("Templating")
    if body.inner("Driver").text("Name"):
        raise body.unsupported("Driver", "The managers store every secret: set Data.")
    if templating.text_map("Options"):
        raise templating.unsupported("Options", "The template driver takes no options: remove them.")
    return kind(body.text("Name"), body.text_map("Labels"), body.data("Data"), templating.text("Name"))
