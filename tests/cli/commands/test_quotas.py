"""Quotas, default limits and user namespaces by policy, through the command line and a real manager."""

import asyncio
import json
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster

from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ContainerSpec, ReplicatedMode, ServiceMode, ServiceSpec, TaskSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.proto.v1.control_pb2_grpc import ControlStub

pytestmark = pytest.mark.long

MIB = 1024**2
IMAGE = "registry.test/web:1"
DEFAULTS: dict[str, Any] = {"user_namespace": "auto", "layer_limit_bytes": 32 * MIB}
ONE_REPLICA = ServiceMode(ReplicatedMode(1))
_numbers = count()


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster() as cluster:
        yield cluster


class Shop:
    """A stack, and an operator of the same name who is limited to it."""

    def __init__(self, cluster: UserCluster, root: Any, directory: Path) -> None:
        self.cluster, self.root, self.file = cluster, root, directory / "stack.yaml"
        self.name = f"shop{next(_numbers)}x"
        self.web = f"{self.name}_web"
        created = root.ok("user", "create", self.name, "--role=operator", f"--stack={self.name}", "--credentials")
        self._credentials = created.strip()

    def limit(self, *flags: str) -> str:
        return self.run("user", "update", self.name, *flags, as_root=True)

    def run(self, *arguments: str, fails: bool = False, as_root: bool = False) -> str:
        done = self.root.run(*arguments, **({} if as_root else {"PYSWARM_CREDENTIALS": self._credentials}))
        assert bool(done.status) == fails, done.out + done.err
        return done.out + done.err

    def deploy(self, verb: str = "deploy", *, fails: bool = False, as_root: bool = False, **web: Any) -> str:
        self.file.write_text(json.dumps({"services": {"web": {"image": IMAGE, **web}}}))
        flags = ("--resolve-image=never", "-c", str(self.file), *(["-d"] if verb == "deploy" else []))
        return self.run("stack", verb, *flags, self.name, fails=fails, as_root=as_root)

    def update(self, *flags: str, fails: bool = False) -> str:
        return self.run("service", "update", "-d", "--no-resolve-image", *flags, self.web, fails=fails)

    @property
    def task(self) -> TaskSpec:
        service = self.cluster.snapshot.service_by_name(self.web)
        assert service is not None
        return service.spec.task_template


@pytest.fixture
def shop(cluster: UserCluster, pyswarm: Any, tmp_path: Path) -> Shop:
    pyswarm.paths = cluster.leader.paths
    return Shop(cluster, pyswarm, tmp_path)


def test_a_deploy_beyond_the_quota_is_refused_with_the_figures_for_admins_and_plans_too(shop: Shop):
    shop.limit("--quota-tasks=5", "--quota-memory=1g", "--default-memory-limit=256m")
    shop.deploy(deploy={"replicas": 3})
    before = shop.cluster.snapshot.stack(shop.name)
    for options in ({}, {"verb": "plan"}, {"as_root": True}):
        refusal = shop.deploy(deploy={"replicas": 1_000_000}, fails=True, **options)
        assert "for tasks (--quota-tasks): 3 used, 999997 more requested, 5 allowed" in refusal
    assert "768MiB used, 512MiB more requested, 1GiB allowed" in shop.update("--replicas=5", fails=True)
    assert shop.cluster.snapshot.stack(shop.name) == before
    assert "768MiB of 1GiB" in shop.run("whoami")
    assert (
        shop.run("user", "inspect", "-f", "{{.Usage.Tasks}} {{.Spec.Quota.Tasks}}", shop.name, as_root=True) == "3 5\n"
    )
    shop.limit("--no-quota")
    shop.update("--replicas=6")
    assert "Quota" not in shop.run("whoami")


def test_a_scope_over_its_quota_can_be_deployed_again_and_shrink_but_not_roll_back_up(shop: Shop):
    shop.deploy(deploy={"replicas": 8})
    assert "8 used, 2 allowed" in shop.limit("--quota-tasks=2", "--quota-memory=64m", "--quota-store=16k")
    shop.deploy(deploy={"replicas": 8}, image=f"{IMAGE}.0.1")
    shop.deploy(deploy={"replicas": 7}, image=f"{IMAGE}.0.1")
    assert "7 used, 1 more requested" in shop.run("stack", "rollback", "-d", shop.name, fails=True)
    shop.update("--replicas=6")
    shop.run("stack", "rm", shop.name)


def test_secrets_count_as_stored_bytes(shop: Shop):
    shop.limit("--quota-store=64k")
    shop.file.write_text("x" * 40_000)
    create = ("secret", "create", f"--label={STACK_LABEL}={shop.name}")
    shop.run(*create, f"{shop.name}_a", str(shop.file))
    assert "40KiB used, 40KiB more" in shop.run(*create, f"{shop.name}_b", str(shop.file), fails=True)


def test_of_concurrent_writes_that_each_fit_only_those_that_fit_together_succeed(shop: Shop):
    shop.limit("--quota-tasks=3")

    async def create_all(channel: Any) -> list[Any]:
        task, labels = TaskSpec(ContainerSpec(IMAGE)), {STACK_LABEL: shop.name}
        specs = [ServiceSpec(f"{shop.name}_{n}", labels, task, ONE_REPLICA) for n in range(10)]
        requests = [pb.CreateServiceRequest(spec=to_message(spec, types_pb2.ServiceSpec)) for spec in specs]
        return await asyncio.gather(*map(ControlStub(channel).CreateService, requests), return_exceptions=True)

    assert [type(result) for result in shop.cluster.as_root(create_all)].count(PermissionDenied) == 7


def test_defaults_restart_nothing_until_a_change_that_says_so(shop: Shop):
    shop.deploy(deploy={"replicas": 2})
    plain = shop.task
    assert "nothing was restarted" in shop.limit("--require-userns", "--default-layer-limit=32m")
    shop.update("--replicas=1")
    assert shop.task == plain
    assert "more tasks without a user namespace" in shop.update("--replicas=2", fails=True)
    assert "for it: a user namespace, a layer limit of 32MiB" in shop.update(f"--image={IMAGE}b")
    assert "for it: a user namespace" in shop.run("service", "rollback", "-d", shop.web)
    assert shop.task.container_spec == ContainerSpec(IMAGE, labels=plain.container_spec.labels, **DEFAULTS)
    shop.deploy()
    version = shop.cluster.snapshot.stack(shop.name)
    assert "now gets" not in shop.deploy()
    assert shop.cluster.snapshot.stack(shop.name) == version


def test_the_clusters_default_survives_other_updates_and_applies_with_the_next_deploy(shop: Shop):
    shop.deploy()
    assert "Nothing was restarted" in shop.run("update", "--default-userns=auto", as_root=True)
    try:
        shop.run("update", "--task-history-limit=4", as_root=True)
        shop.update(f"--image={IMAGE}b")
        assert shop.task.container_spec.user_namespace == ""
        assert "for it: a user namespace" in shop.deploy()
        assert shop.task.container_spec.user_namespace == "auto"
    finally:
        shop.run("update", "--default-userns=host", as_root=True)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--quota-memory=512"], "--quota-memory is less than 6MiB"),
        (["--quota-disk=1g", "--default-layer-limit=2g"], "more than the 1GiB that a container can get"),
        (["--default-layer-limit=9t"], "more than the 8TiB"),
        (["--quota-tasks=-1"], "not a non-negative integer"),
        (["--all-stacks", "--quota-tasks=1"], "cannot be combined"),
    ],
)
def test_a_wrong_quota_is_refused(shop: Shop, flags: list[str], message: str):
    assert message in shop.run("user", "update", shop.name, *flags, fails=True, as_root=True)


def test_a_quota_needs_a_scope_and_ends_with_it(shop: Shop):
    shop.limit("--quota-tasks=1", "--require-userns")
    shop.limit("--all-stacks")
    assert "Give --stack too" in shop.run("user", "update", shop.name, "--quota-cpus=1", fails=True, as_root=True)


def test_create_and_update_name_an_overlap_with_another_scope(shop: Shop):
    def as_root(*arguments: str) -> str:
        return shop.run("user", *arguments, as_root=True)

    assert "overlaps" not in as_root("create", "bob", "--role=operator", "--stack=blog-*")
    overlap = "overlaps that of operator bob (blog-*): both have blog-admin"
    assert overlap in as_root("create", "carol", "--role=operator", "--stack=blog-admin")
    assert "overlaps" not in as_root("update", "carol", "--stack=blog")
    assert "both have blog-*" in as_root("update", "carol", "--stack=bl*")
