"""No answer to a viewer has a planted secret or, for a scoped one, a name of another stack.

The methods come from the descriptors, and each is called on a real manager with every planted name and id in each of
its text fields. The same calls as root show that the search would find them.
"""

import asyncio
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from typing import Any

import grpc.aio
import pytest
from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor import FieldDescriptor, MethodDescriptor
from google.protobuf.message import Message
from lib.managers.access_api import in_stack, label_of, spec_message, stack_request
from lib.managers.user_cluster import UserCluster, user_cluster
from lib.specs.builders import a_node, a_task, with_overlay
from lib.specs.elevated import container, template
from lib.util.timeouts import TIMEOUT_SECONDS
from msgspec.structs import replace

from pyswarm.common.rpc.access import rules
from pyswarm.manager.api import logs
from pyswarm.manager.api.access.redaction import mask
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.store.changes import Create, Delete
from pyswarm.proto.errors import Option, SwarmError
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec, NetworkTrouble
from pyswarm.proto.model.objects import Attachment, ClusterImage, Network, Task
from pyswarm.proto.model.releases import ReleaseFailure, ReleaseStatus
from pyswarm.proto.model.spec import ConfigSpec, LogDriver, Mount, SecretSpec, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType, TaskState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import needs_pb2, types_pb2
from pyswarm.proto.v1.control_pb2_grpc import ControlStub
from pyswarm.proto.v1.needs_pb2_grpc import NeedsStub

VALUES = tuple(f"PLANTED-{name}" for name in ("env", "old-env", "config", "token", "share", "as-sent", "seed-digest"))
"""What operators and root may read, and viewers may not."""
NEVER_SHOWN = ("PLANTED-secret", "PLANTEDlogin")
FOREIGN = "zzblog"
DIGEST = "sha256:" + "0" * 64
SHARED_VOLUME = Mount(MountType.VOLUME, "shop_shared", "/shared", exclusive=True)


def planted_spec(stack: str, value: str) -> ServiceSpec:
    share = VolumeSpec(
        options={"type": "cifs", "device": "//files.example/x", "o": "password=PLANTED-share"},
        labels={"com.pyswarm.volume.seed-digest": "PLANTED-seed-digest"},
    )
    spec = in_stack(f"{stack}_web", image=f"registry.lab:5000/{stack}:1")
    mounts = (Mount(MountType.VOLUME, f"{stack}_data", "/data", volume=share), SHARED_VOLUME)
    return template(
        log_driver=LogDriver("splunk", {"splunk-token": "PLANTED-token"}),
        networks=(NetworkReference(network_name="proxy"), NetworkReference(network_name=f"{stack}_net")),
    )(container(env=(f"KEY={value}",), mounts=mounts)(spec))


def plant(cluster: UserCluster, stack: str) -> None:
    others = (
        SecretSpec(f"{stack}_key", label_of(stack), b"PLANTED-secret"),
        ConfigSpec(f"{stack}_conf", label_of(stack), b"PLANTED-config"),
        NetworkSpec(f"{stack}_net"),
        NetworkSpec("proxy"),
    )
    request = stack_request(stack, planted_spec(stack, "PLANTED-old-env"), in_stack(f"{stack}_gone"), *others)
    cluster.as_root(lambda channel: ControlStub(channel).ApplyStack(request))
    update = pb.UpdateServiceRequest(
        id=f"{stack}_web",
        spec=spec_message(planted_spec(stack, "PLANTED-env")),
        as_sent=types_pb2.AsSent(kept=b'{"x": "PLANTED-as-sent"}'),
        logins={"registry.lab:5000": {"registry_token": "PLANTEDlogin"}},
    )
    cluster.as_root(lambda channel: ControlStub(channel).UpdateService(update))
    cluster.as_root(lambda channel: ControlStub(channel).RemoveService(pb.RemoveServiceRequest(id=f"{stack}_gone")))
    service, proxy = cluster.snapshot.service_by_name(f"{stack}_web"), cluster.snapshot.named(Network, "proxy")
    waited = f"waits for exclusive volume shop_shared: task t1 of service {FOREIGN}_web has it mounted for writing"
    failed = a_task(f"{stack}task", service=service, node="n1", spec_version=1, state=TaskState.FAILED, err=waited)
    image = f"registry.lab:5000/{stack}:1"
    address = str(ip_network(proxy.subnets[0].subnet)[-2])
    attachment = Attachment(f"{stack}at", network_id=proxy.id, node_id="n1", container_id=failed.id, address=address)
    cluster.write(
        Create(replace(failed, version=0, desired_state=TaskState.SHUTDOWN)),
        Create(ClusterImage(f"{image}@{DIGEST}", name=image, digest=DIGEST)),
        Create(attachment),
    )
    cluster.write(Delete("attachment", attachment.id))


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster() as cluster, pytest.MonkeyPatch.context() as patch:
        patch.setattr(logs, "LISTENING_SECONDS_MAX", 0.0)  # no agent will listen
        node = with_overlay(a_node("n1", version=0), number=9)
        overlap = NetworkTrouble(f"the subnet of network {FOREIGN}_net overlaps that of {FOREIGN}_old, which has some")
        cluster.write(Create(replace(node, status=replace(node.status, network_troubles=(overlap,)))))
        for stack in (FOREIGN, "shop"):
            plant(cluster, stack)
        yield cluster


def foreign_ids(cluster: UserCluster) -> list[str]:
    snapshot = cluster.snapshot
    named = (*snapshot.services(), *snapshot.secrets(), *snapshot.configs(), *snapshot.all(Network))
    ids = [each.id for each in named if each.spec.name.startswith(FOREIGN)]
    return ids + [task.id for task in snapshot.all(Task) if task.service_id in ids]


def viewer_methods() -> Iterator[tuple[str, MethodDescriptor]]:
    for path, rule in rules().items():
        if rule.user is UserRole.VIEWER:
            yield path, descriptor_pool.Default().FindMethodByName(path[1:].replace("/", "."))


def requests_for(method: MethodDescriptor, references: list[str]) -> Iterator[tuple[str, Message]]:
    """Yield the widest request, and then one for each reference in each text field."""
    request_class, fields = message_factory.GetMessageClass(method.input_type), method.input_type.fields
    widest: dict[str, Any] = {field.name: True for field in fields if field.name.startswith("with_")}
    past = {"since": 1.0, "until": time.time(), "after_version": 1}
    widest |= {field.name: past[field.name] for field in fields if field.name in past}
    yield "", request_class(**widest)
    for field in (field for field in fields if field.type == FieldDescriptor.TYPE_STRING):
        for reference in references:
            value = reference if isinstance(getattr(request_class(), field.name), str) else [reference]
            yield reference, request_class(**widest, **{field.name: value})


async def all_answers(channel: grpc.aio.Channel, references: list[str]) -> dict[str, str]:
    """Return the responses and errors by method. What the caller sent is removed from errors, which quote it."""

    async def answer(path: str, method: MethodDescriptor, reference: str, request: Message) -> str:
        make = channel.unary_stream if method.server_streaming else channel.unary_unary
        response_class, parts = message_factory.GetMessageClass(method.output_type), []
        call = make(path, type(request).SerializeToString, response_class.FromString)(request)
        try:
            if not method.server_streaming:
                return str(await call)
            # A watch replays the history at once and then waits: stop reading when it has gone quiet.
            quiet_seconds = 0.3 if "Watch" in method.name else TIMEOUT_SECONDS
            responses = aiter(call)
            with suppress(StopAsyncIteration, TimeoutError):
                while True:
                    parts.append(
                        str(await asyncio.wait_for(anext(responses), quiet_seconds if parts else TIMEOUT_SECONDS))
                    )
        except SwarmError as error:
            parts.append(str(error).replace(reference, "") if reference else str(error))
        return "\n".join(parts)

    answers = {}
    for path, method in viewer_methods():
        calls = [answer(path, method, *each) for each in requests_for(method, references)]
        answers[method.name] = "\n".join(await asyncio.gather(*calls))
    return answers


def search(cluster: UserCluster, open_channel: Any, words: list[str]) -> dict[str, set[str]]:
    """Return the methods in whose answers each word occurs."""
    ids = foreign_ids(cluster)
    names = [f"{stack}{suffix}" for stack in ("shop", FOREIGN) for suffix in ("", "_web", "_web.1", "_conf", "_net")]
    references = [*names, "n1", "shoptask", *ids, *(id[:6] for id in ids)]
    answers = cluster.call(open_channel, lambda channel: all_answers(channel, references))
    found = {word: {method for method, text in answers.items() if word in text} for word in words}
    return {word: methods for word, methods in found.items() if methods}


def tokens_of(cluster: UserCluster) -> list[str]:
    tokens = cluster.root_ca.join_tokens
    return [tokens.worker, tokens.manager]


@pytest.mark.long
def test_root_finds_what_was_planted(cluster: UserCluster) -> None:
    words = [*VALUES, *tokens_of(cluster), FOREIGN, *foreign_ids(cluster)]
    found = search(cluster, cluster.leader.root_channel, [*words, *NEVER_SHOWN, "PRIVATE KEY"])
    assert found.keys() == set(words)
    assert found[FOREIGN] >= {
        *("ListServices", "ListTasks", "ListSecrets", "ListConfigs", "ListNetworks", "ListNodes"),
        *("ListClusterImages", "Events", "Explain", "Watch"),
    }


@pytest.mark.long
def test_a_viewer_finds_no_values_or_tokens(cluster: UserCluster) -> None:
    viewer = cluster.add_user("victor", UserRole.VIEWER)
    words = ["PLANTED", "PRIVATE KEY", *tokens_of(cluster), FOREIGN]
    assert search(cluster, partial(viewer.channel, cluster.leader), words).keys() == {FOREIGN}


@pytest.mark.long
@pytest.mark.parametrize("role", [UserRole.VIEWER, UserRole.OPERATOR])
def test_a_scoped_user_finds_nothing_of_another_stack(cluster: UserCluster, role: UserRole) -> None:
    user = cluster.add_user(role.name.lower(), role, stacks=("shop",), networks=("proxy",))
    words = [*VALUES, *NEVER_SHOWN, "PRIVATE KEY", *tokens_of(cluster), FOREIGN, *foreign_ids(cluster), "shop_web"]
    found = search(cluster, partial(user.channel, cluster.leader), [*words, "shoptask"])
    assert found.keys() == {"shop_web", "shoptask", *(VALUES if role is UserRole.OPERATOR else ())}, found
    assert found["shop_web"] >= {"ListServices", "ListTasks", "Events", "Explain"}
    assert found["shoptask"] >= {"ListTasks", "Events", "Watch"}


@pytest.mark.long
def test_the_reads_of_an_operator_name_no_other_stack(cluster: UserCluster) -> None:
    user = cluster.add_user("alice", UserRole.OPERATOR, stacks=("shop",), networks=("proxy",))
    needs = needs_pb2.ListUnmetNeedsRequest(services=[spec_message(planted_spec("shop", "x"))], only_volumes=True)

    async def answers(channel: grpc.aio.Channel) -> list[bool]:
        logins = await ControlStub(channel).ListRegistryLogins(pb.ListRegistryLoginsRequest(with_services=True))
        return [FOREIGN in str(each) for each in (logins, await NeedsStub(channel).ListUnmetNeeds(needs))]

    assert cluster.as_root(answers) == [True, True]
    assert cluster.call(partial(user.channel, cluster.leader), answers) == [False, False]


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("in use by the following services: blog_a, shop_b, c", "in use by the following services: (hidden), shop_b"),
        ("is in use by tasks blog_a.1.x, shop_a.1.y and 3 more", "is in use by tasks (hidden), shop_a.1.y and 3 more"),
        ("volume shop_v: service blog_a may still write it", "volume shop_v: service (hidden) may still write it"),
        ("already exists and belongs to stack blog", "already exists and belongs to stack (hidden)"),
        ("published by service blog_web.", "published by service (hidden)."),
        ("unhealthy: service unavailable", "unhealthy: service unavailable"),
    ],
)
def test_messages_keep_only_names_in_the_scope(text: str, masked: str) -> None:
    assert mask(text, Scope(("shop",))) == masked


def test_the_parts_of_a_failed_releases_remedy_hide_the_same_names_as_its_text() -> None:
    failure = ReleaseFailure().with_remedy("It is published by service bank_db. Raise ", Option("--wait-timeout"), ".")
    masked = Rights(UserRole.OPERATOR, Scope(("shop",))).redact_release(ReleaseStatus(failure=failure)).failure
    assert "bank_db" not in repr(masked)
    assert Option("--wait-timeout") in masked.remedy_with_options().parts
