"""A `World` whose leader also carries out the releases of the stack `shop`, and a project to deploy in it."""

from collections.abc import Sequence
from typing import Any

from lib.managers.features import FEATURES, apply_stack, rollback_stack, update_service
from lib.specs.builders import a_service_spec
from lib.worlds.world import World
from msgspec.structs import replace

from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.manager.core.operations.stacks import DeployOptions
from pyswarm.manager.core.releases.checks import Stopwatches
from pyswarm.manager.core.releases.folders import FolderAnswer, FolderRequest
from pyswarm.manager.core.releases.hand_changes import with_hand_changes
from pyswarm.manager.core.releases.rollout import Authorize, advance
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.releases import ReleaseOptions, ReleasePolicy, ReleaseStatus, Stack
from pyswarm.proto.model.spec import (
    Dependency,
    FileTarget,
    ReplicatedJob,
    RestartPolicy,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import FailureAction, RestartCondition, StartCondition

LABELS = {STACK_LABEL: "shop"}

_SECONDS_MAX = 3600


def project(**versions: object) -> list[ServiceSpec]:
    """Return services with the images `KEY:VERSION`, as `up` would send them.

    `migrate` is a one-time step that needs `db`, and the others wait for it.
    """
    specs = []
    for key, version in versions.items():
        options: dict[str, Any] = {"update": UpdateConfig(failure_action=FailureAction.ROLLBACK)}
        if key == "migrate":
            options = {"job": ReplicatedJob(1, 1), "restart": RestartPolicy(RestartCondition.NONE)}
            options["depends_on"] = (Dependency("shop_db", StartCondition.HEALTHY),) if "db" in versions else ()
        elif key != "db" and "migrate" in versions:
            options["depends_on"] = (Dependency("shop_migrate", StartCondition.COMPLETED),)
        specs.append(a_service_spec(f"shop_{key}", image=f"{key}:{version}", labels=LABELS, **options))
    return specs


def with_container(spec: ServiceSpec, **fields: Any) -> ServiceSpec:
    container = replace(spec.task_template.container_spec, **fields)
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


class ReleaseWorld(World):
    def __init__(self) -> None:
        super().__init__()
        self._stopwatches: Stopwatches = {}
        self._answers: dict[FolderRequest, FolderAnswer] = {}
        self.folder_answer = FolderAnswer()
        self.folder_requests: list[FolderRequest] = []
        self.authorize: Authorize = lambda *_: None

    @property
    def stack(self) -> Stack:
        stack = self.snapshot.stack("shop")
        assert stack is not None
        return stack

    def submit(
        self,
        specs: Sequence[ServiceSpec],
        *,
        key: bytes | None = None,
        prune: bool = False,
        options: DeployOptions | None = None,
        **release: Any,
    ) -> int:
        """Return the number of changes. With a `key`, all services use it as a secret."""
        if key is not None:
            secrets = (SecretReference(secret_name="shop_key", file=FileTarget("key")),)
            specs = [with_container(spec, secrets=secrets) for spec in specs]
        plan, _ = apply_stack(
            self.snapshot,
            "shop",
            specs,
            payloads=[] if key is None else [SecretSpec("shop_key", LABELS, key)],
            policy=ContentPolicy(rotated_secrets=frozenset({"shop_key"})),
            prune=prune,
            options=options or DeployOptions(),
            release=ReleaseOptions(**{"policy": ReleasePolicy.UNDO.value, **release}),
            new_id=self.new_id,
            now=self.clock.now(),
        )
        self.apply(plan.changes)
        return len(plan.changes)

    def up(self, specs: Sequence[ServiceSpec], **request: Any) -> ReleaseStatus:
        self.submit(specs, **request)
        return self.finish()

    def roll_back(self, to: int = 0) -> ReleaseStatus:
        self.apply(rollback_stack(self.snapshot, "shop", to=to, new_id=self.new_id, now=self.clock.now())[0].changes)
        return self.finish()

    def change_by_hand(self, spec: ServiceSpec, *, rollback: bool = False) -> None:
        service = self.service(spec.name)
        plan = update_service(self.snapshot, service.id, service.version, spec, rollback=rollback)
        self.apply(with_hand_changes(self.snapshot, plan, user="alice", now=self.clock.now()).changes)

    def finish(self) -> ReleaseStatus:
        """Return the status of the newest release, once none is unfinished."""
        for _ in range(_SECONDS_MAX):
            if not self.stack.is_releasing:
                return self.stack.history[-1]
            self.lead_for(1)
        raise AssertionError(f"the release has not finished: {self.stack.history[-1]}")

    def lead_for(self, seconds: int) -> None:
        for _ in range(seconds):
            self.run_for(1)
            step = advance(
                self.snapshot,
                self.stack,
                stopwatches=self._stopwatches,
                answers=self._answers,
                now=self.clock.now(),
                new_id=self.new_id,
                hooks=FEATURES,
                authorize=self.authorize,
            )
            self.folder_requests += step.requests
            answers = dict.fromkeys(step.requests, self.folder_answer)
            self._answers = {} if step.plan.changes else self._answers | answers
            self._stopwatches = step.stopwatches
            self.apply(step.plan.changes)

    def images(self) -> list[str]:
        return sorted(service.spec.task_template.container_spec.image for service in self.snapshot.services())

    def key_of(self, name: str) -> bytes:
        (reference,) = self.service(name).spec.task_template.container_spec.secrets
        secret = self.snapshot.secret(reference.secret_id)
        assert secret is not None
        return secret.spec.data
