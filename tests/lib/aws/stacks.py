"""CloudFormation for the AWS mock. moto's version completes at once, ignores signals, and replaces every machine in an
update.

Each capitalized method is an API action and raises ValueError for a ValidationError. Nothing is rolled back.
"""

import uuid
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from lib.aws.resources import Made, Resources, Undo, typed
from lib.aws.template import ACCOUNT, REGION, TemplateEvaluator, load


@dataclass
class Resource:
    properties: dict[str, Any]
    made: Made
    undo: Undo
    status: str
    signals: set[str] = field(default_factory=set)


@dataclass
class Stack:
    id: str
    filling: TemplateEvaluator
    status: str = ""
    resources: dict[str, Resource] = field(default_factory=dict)
    events: list[dict[str, object]] = field(default_factory=list)

    @property
    def name(self) -> str:
        return self.id.split("/")[1]

    def note(self, status: str, resource: str = "", reason: str = "") -> None:
        if not resource:
            self.status = status
        elif resource in self.resources:
            self.resources[resource].status = status
        event = {"StackId": self.id, "EventId": uuid.uuid4(), "Timestamp": datetime.now(UTC).isoformat()}
        names = {"LogicalResourceId": resource or self.name, "PhysicalResourceId": resource or self.id}
        self.events.insert(0, event | names | {"ResourceStatus": status, "ResourceStatusReason": reason})


class Stacks:
    def __init__(self, resources: Resources, template_at: Callable[[str], str]) -> None:
        self._resources, self._template_at = resources, template_at
        self.all: list[Stack] = []
        self.waits_for_signals = True
        self._answers: dict[str, object] = {}

    def answer(self, action: str, request: Mapping[str, str]) -> object:
        """A call that is repeated with the same token gets the first call's response."""
        if (token := request.get("ClientRequestToken")) is None:
            return getattr(self, action)(request)
        if token not in self._answers:
            self._answers[token] = getattr(self, action)(request)
        return self._answers[token]

    def CreateStack(self, request: Mapping[str, str]) -> object:
        if any(each.name == request["StackName"] and each.status != "DELETE_COMPLETE" for each in self.all):
            raise ValueError(f"Stack [{request['StackName']}] already exists")
        stack_id = f"arn:aws:cloudformation:{REGION}:{ACCOUNT}:stack/{request['StackName']}/{uuid.uuid4()}"
        self.all.append(stack := Stack(stack_id, self._filling(request, stack_id)))
        stack.note("CREATE_IN_PROGRESS", reason="User Initiated")
        self._advance(stack)
        return {"StackId": stack_id}

    def UpdateStack(self, request: Mapping[str, str]) -> object:
        stack = self._named(request)
        is_retry = stack.status.endswith("_FAILED") and request.get("DisableRollback") == "true"
        if not (is_retry or stack.status.endswith("_COMPLETE")):
            raise ValueError(f"Stack:{stack.id} is in {stack.status} state and can not be updated.")
        filling = self._filling(request, stack.id)
        if not is_retry and (filling.template, filling.parameters) == (
            stack.filling.template,
            stack.filling.parameters,
        ):
            raise ValueError("No updates are to be performed.")
        filling.made, stack.filling = stack.filling.made, filling
        stack.note("UPDATE_IN_PROGRESS", reason="User Initiated")
        for name in [name for name, each in stack.resources.items() if each.status == "CREATE_FAILED"]:
            self._delete(stack, name)
        replaced = [old for name in list(stack.resources) if (old := self._update(stack, name))]
        self._advance(stack)
        for undo in replaced:
            undo()
        return {"StackId": stack.id}

    def DeleteStack(self, request: Mapping[str, str]) -> object:
        stack = self._named(request)
        stack.note("DELETE_IN_PROGRESS", reason="User Initiated")
        for name in reversed(list(stack.resources)):
            self._delete(stack, name)
        stack.note("DELETE_COMPLETE")
        return {}

    def SignalResource(self, request: Mapping[str, str]) -> object:
        stack, name, machine = self._named(request), request["LogicalResourceId"], request["UniqueId"]
        if (status := stack.resources[name].status) != "CREATE_IN_PROGRESS":
            raise ValueError(f"Resource {name} is in {status} state and cannot be signaled")
        stack.note(status, name, f"Received {request['Status']} signal with UniqueId {machine}")
        if request["Status"] == "SUCCESS":
            stack.resources[name].signals.add(machine)
        else:
            stack.note("CREATE_FAILED", name, "Received 1 FAILURE signal(s). Unable to satisfy 100% requirement")
        self._advance(stack)
        return {}

    def DescribeStacks(self, request: Mapping[str, str]) -> object:
        stack = self._named(request)
        parameters = [{"ParameterKey": key, "ParameterValue": each} for key, each in stack.filling.parameters.items()]
        return {"Stacks": [{"StackId": stack.id, "StackStatus": stack.status, "Parameters": parameters}]}

    def DescribeStackEvents(self, request: Mapping[str, str]) -> object:
        return {"StackEvents": self._named(request).events}

    def ListStackResources(self, request: Mapping[str, str]) -> object:
        found = self._named(request).resources.items()
        return {"StackResourceSummaries": [{"LogicalResourceId": n, "ResourceStatus": r.status} for n, r in found]}

    def time_out(self, name: str) -> None:
        """End the wait for signals."""
        stack = self._named({"StackName": name})
        for resource in [key for key, each in stack.resources.items() if each.status == "CREATE_IN_PROGRESS"]:
            stack.note(
                "CREATE_FAILED", resource, "Failed to receive 1 resource signal(s) within the specified duration"
            )
        self._advance(stack)

    def _advance(self, stack: Stack) -> None:
        """Make all that can be made, and end the operation once no group waits."""
        wanted = stack.filling.wanted()
        while any([self._step(stack, name, each) for name, each in wanted.items()]):  # noqa: C419, each takes its step
            pass
        statuses = {each.status for each in stack.resources.values()}
        if "CREATE_IN_PROGRESS" not in statuses:
            assert "CREATE_FAILED" in statuses or stack.resources.keys() == wanted.keys(), "resources wait in a circle"
            stack.note(stack.status.replace("IN_PROGRESS", "FAILED" if "CREATE_FAILED" in statuses else "COMPLETE"))

    def _step(self, stack: Stack, name: str, declared: Mapping[str, Any]) -> bool:
        filling = stack.filling
        if (resource := stack.resources.get(name)) is None:
            before = declared.get("DependsOn", [])
            try:
                filling.fill([{"Ref": each} for each in ([before] if isinstance(before, str) else before)])
                properties = typed(filling.fill(declared["Properties"]))
            except KeyError:
                return False
            made, undo = self._resources.make(declared["Type"], f"{stack.name}-{name}", properties, stack.id)
            stack.resources[name] = Resource(properties, made, undo, "CREATE_IN_PROGRESS")
            return True
        count = int(filling.fill(declared.get("CreationPolicy", {}).get("ResourceSignal", {}).get("Count", 0)))
        if resource.status != "CREATE_IN_PROGRESS" or (self.waits_for_signals and len(resource.signals) < count):
            return False
        filling.made |= {name + key: value for key, value in resource.made.items()}
        stack.note("CREATE_COMPLETE", name)
        return True

    def _update(self, stack: Stack, name: str) -> Undo | None:
        """Return how to delete what it has replaced, which is done last."""
        resource, declared = stack.resources[name], stack.filling.wanted().get(name)
        properties = declared and typed(stack.filling.fill(declared["Properties"]))
        if properties == resource.properties:
            return None
        if declared is None or declared["Type"].endswith("Ingress"):
            return stack.resources.pop(name).undo
        resource.made = self._resources.change(declared["Type"], resource.made, resource.properties, properties)
        resource.properties = properties
        stack.filling.made |= {name + key: value for key, value in resource.made.items()}
        stack.note("UPDATE_COMPLETE", name)
        return None

    def _delete(self, stack: Stack, name: str) -> None:
        stack.resources.pop(name).undo()
        stack.note("DELETE_COMPLETE", name)

    def _filling(self, request: Mapping[str, str], stack_id: str) -> TemplateEvaluator:
        assert request["Capabilities.member.1"] == "CAPABILITY_IAM"
        keys = [key for key in request if key.endswith(".ParameterKey")]
        given = {request[key]: request[key.removesuffix("Key") + "Value"] for key in keys}
        return TemplateEvaluator(
            load(request.get("TemplateBody") or self._template_at(request["TemplateURL"])), given, stack_id
        )

    def _named(self, request: Mapping[str, str]) -> Stack:
        for each in self.all:
            if request["StackName"] == each.id or (
                request["StackName"] == each.name and each.status != "DELETE_COMPLETE"
            ):
                return each
        raise ValueError(f"Stack with id {request['StackName']} does not exist")
