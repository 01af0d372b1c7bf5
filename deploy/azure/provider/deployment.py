"""Deploy the template to a resource group, and report Azure's progress until the deployment ends."""

import json
from collections.abc import Mapping
from typing import Any

from pyswarm.deploy.azure.provider.group import Group
from pyswarm.deploy.azure.provider.refusals import Refused, at
from pyswarm.deploy.azure.refresh import TEMPLATE

_MINUTES = 45
"""A machine gives up after the template's `wait_seconds`, and takes some minutes to create before that."""

_NAME = "pyswarm"
_ENDED = ("Succeeded", "Failed", "Canceled")
_WHAT = "deploy the template"


def deploy(group: Group, parameters: Mapping[str, Any]) -> Any:
    """Return the template's outputs."""
    properties = {
        "mode": "Incremental",
        "template": json.loads(TEMPLATE.read_text()),
        "parameters": {name: {"value": value} for name, value in parameters.items()},
    }
    group.rest.manage("PUT", _path(group), body={"properties": properties}).checked(_WHAT)
    ended = _follow(group)
    if at(ended, "provisioningState") != "Succeeded":
        raise Refused(_WHAT, at(ended, "error") or {"message": "it was canceled"})
    return {name: at(output, "value") for name, output in (at(ended, "outputs") or {}).items()}


def wait_for_the_last(group: Group) -> None:
    """Wait for a running deployment, ignoring its result. Azure continues an interrupted `up` and accepts no second
    one.
    """
    found = group.rest.find("look at the last deployment", _path(group))
    if found is not None and at(found, "properties", "provisioningState") not in _ENDED:
        group.say("waiting for the deployment that is under way")
        _follow(group)


def _path(group: Group) -> str:
    return f"{group.path}/providers/Microsoft.Resources/deployments/{_NAME}"


def _follow(group: Group) -> Any:
    said: set[str] = set()
    remedy = "Azure goes on. `pyswarm deploy logs` shows what machines say, and the same command waits again."
    for _ in group.rest.rounds(_WHAT, minutes=_MINUTES, remedy=remedy):
        properties = at(group.rest.manage("GET", _path(group)).checked(_WHAT).json, "properties")
        for operation in group.rest.listed(
            "list the deployment's steps", f"{group.path}/deployments/{_NAME}/operations"
        ):
            if (line := _line(at(operation, "properties"))) and line not in said:
                said.add(line)
                group.say(line)
        if at(properties, "provisioningState") in _ENDED:
            break
    return properties


def _line(operation: Any) -> str:
    kind, name = (at(operation, "targetResource", key) for key in ("resourceType", "resourceName"))
    if at(operation, "provisioningOperation") != "Create" or not kind:
        return ""
    kind = kind.rpartition("/")[2]
    # Role assignments have numeric names, and are reported as one.
    what = kind if kind == "roleAssignments" else f"{kind} {name}"
    return f"{what}: {str(at(operation, 'provisioningState')).lower()}"
