"""The deployment's CloudFormation stack: read its state, start an operation, and report its events until it ends."""

import re
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from pyswarm.deploy.aws.api import Api, Refused
from pyswarm.deploy.machines.port import DeployError, Say

LOOK_SECONDS = 5.0
PATIENCE_SECONDS = 3600.0
"""Longer than the template's timeout for its machines plus a rollback."""

_BEGINNINGS = ("CREATE_IN_PROGRESS", "UPDATE_IN_PROGRESS", "DELETE_IN_PROGRESS")
_SIGNAL = re.compile(r"Received (SUCCESS|FAILURE) signal with UniqueId (i-[0-9a-f]{1,40})")


@dataclass(frozen=True)
class State:
    id: str
    status: str
    parameters: Mapping[str, str]

    @property
    def is_busy(self) -> bool:
        # A stack under review waits for a user's approval.
        return self.status.endswith("_IN_PROGRESS") and self.status != "REVIEW_IN_PROGRESS"


@dataclass(frozen=True)
class Ending:
    state: State
    troubles: tuple[str, ...]
    signals: Mapping[str, bool]
    """For each machine that sent a signal, whether it succeeded."""


@dataclass(frozen=True)
class Stack:
    api: Api
    name: str
    say: Say

    def state(self) -> State | None:
        try:
            return self._state(self.name)
        except Refused as error:
            if error.kind == "ValidationError" and "does not exist" in error.text:
                return None
            raise

    def has_made(self, state: State, resource: str) -> bool:
        """Whether the resource has ever been complete."""
        found = self.api.listed("cloudformation", "list_stack_resources", "StackResourceSummaries", StackName=state.id)
        return any(
            each["LogicalResourceId"] == resource and each["ResourceStatus"].startswith(("CREATE_COMPLETE", "UPDATE"))
            for each in found
        )

    def create(self, template_url: str, parameters: Mapping[str, str]) -> str:
        """Return the stack's id. Rollback is disabled, so that a failed machine remains for diagnosis."""
        members = self._members(template_url, parameters)
        return str(self.api.call("cloudformation", "create_stack", **members, DisableRollback=True)["StackId"])

    def update(self, state: State, template_url: str, parameters: Mapping[str, str]) -> bool:
        """Return whether there is anything to update. A failed stack can only be resumed with rollback disabled."""
        members = self._members(template_url, parameters)
        try:
            self.api.call("cloudformation", "update_stack", **members, DisableRollback=state.status.endswith("_FAILED"))
        except Refused as error:
            if error.kind == "ValidationError" and "No updates are to be performed" in error.text:
                return False
            raise
        return True

    def go_on_rolling_back(self, state: State) -> None:
        self.api.call("cloudformation", "continue_update_rollback", StackName=state.id)

    def delete(self, state: State) -> None:
        self.api.call("cloudformation", "delete_stack", StackName=state.id)
        ending = self.follow(state.id)
        if ending.state.status != "DELETE_COMPLETE":
            raise DeployError(
                "\n  ".join([f"the stack {self.name} cannot be deleted:", *ending.troubles]),
                remedy="Delete what others have put into its network, and run the same command again.",
            )

    def follow(self, stack_id: str, also: Callable[[datetime], Sequence[str]] = lambda _: ()) -> Ending:
        """Report the events of the latest operation. `also` returns other problems that occurred since its start."""
        ends_at = time.monotonic() + PATIENCE_SECONDS
        told: set[str] = set()
        troubles: dict[str, None] = {}
        signals: dict[str, bool] = {}
        began: datetime | None = None
        while True:
            # The state first, so that no event of a finished operation is missed.
            state = self._state(stack_id)
            for event in self._news(stack_id, told):
                told.add(event["EventId"])
                began = began or event["Timestamp"]
                self._tell(event, troubles)
                if signal := _SIGNAL.search(event.get("ResourceStatusReason", "")):
                    signals[signal[2]] = signal[1] == "SUCCESS"
            for trouble in also(began) if began else ():
                if trouble not in troubles:
                    troubles[trouble] = None
                    self.say(trouble)
            if not state.is_busy:
                return Ending(state, tuple(troubles), signals)
            if time.monotonic() >= ends_at:
                raise DeployError(
                    "\n  ".join([f"the stack {self.name} is still {state.status} after an hour", *troubles]),
                    remedy="AWS works on. Run the same command again to wait for it.",
                )
            time.sleep(LOOK_SECONDS)

    def _tell(self, event: Mapping[str, Any], troubles: dict[str, None]) -> None:
        status, reason = event["ResourceStatus"], event.get("ResourceStatusReason", "")
        line = f"{event['LogicalResourceId']}: {status.lower().replace('_', ' ')}{f': {reason}' if reason else ''}"
        if status.endswith("_FAILED"):
            troubles[line] = None
        # Each resource would take three lines.
        if not status.endswith("_IN_PROGRESS") or "signal" in reason or _is_of_the_stack(event):
            self.say(line)

    def _news(self, stack_id: str, told: set[str]) -> list[Any]:
        """Return unreported events, oldest first. AWS lists the newest first, back to the stack's creation."""
        news = []
        for event in self.api.listed("cloudformation", "describe_stack_events", "StackEvents", StackName=stack_id):
            if event["EventId"] in told:
                break
            news.append(event)
            if _is_of_the_stack(event) and event["ResourceStatus"] in _BEGINNINGS:
                break
        return news[::-1]

    def _state(self, name_or_id: str) -> State:
        """A deleted stack is found by its id alone."""
        (found,) = self.api.call("cloudformation", "describe_stacks", StackName=name_or_id)["Stacks"]
        parameters = {each["ParameterKey"]: each.get("ParameterValue", "") for each in found.get("Parameters", ())}
        return State(found["StackId"], found["StackStatus"], parameters)

    def _members(self, template_url: str, parameters: Mapping[str, str]) -> dict[str, object]:
        return {
            "StackName": self.name,
            "TemplateURL": template_url,
            "Parameters": [{"ParameterKey": key, "ParameterValue": value} for key, value in parameters.items()],
            # boto3 resends a call whose response is lost. This token makes the call idempotent.
            "ClientRequestToken": f"pyswarm-{uuid.uuid4()}",
            "Capabilities": ["CAPABILITY_IAM"],
            # Stack tags propagate to the resources, so this key differs from the one that the template gives them.
            "Tags": [{"Key": "pyswarm:stack", "Value": self.name}],
        }


def _is_of_the_stack(event: Mapping[str, Any]) -> bool:
    return bool(event.get("PhysicalResourceId") == event["StackId"])
