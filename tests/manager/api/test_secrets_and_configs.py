"""Secrets and configs through the Control service: what is accepted, stored, and never returned."""

import asyncio
import threading
from collections.abc import AsyncGenerator, Iterator
from concurrent.futures import Future
from typing import cast

import pytest
from lib.managers.features import FEATURES
from lib.raft.single_node import SingleNodeConsensus
from lib.specs.builders import FakeClock, a_cluster
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.validation import secrets_configs
from pyswarm.manager.api.control.servicer import ControlServicer
from pyswarm.manager.store import store as store_module
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.manager.store.store import Store
from pyswarm.manager.store.writer import Writer
from pyswarm.proto.errors import AlreadyExists, InvalidArgument, NotFound, OutOfSequence
from pyswarm.proto.model.objects import Task
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import types_pb2


@pytest.fixture
async def control() -> ControlServicer:
    store = Store()
    consensus = SingleNodeConsensus(store)
    writer = Writer(consensus, store, clock=FakeClock(), entropy=SYSTEM_ENTROPY)
    await writer.write((Create(a_cluster(version=0)),))
    return ControlServicer(
        store=store, writer=writer, consensus=consensus, clock=FakeClock(), entropy=SYSTEM_ENTROPY, features=FEATURES
    )


def secret(name: str = "key", data: bytes = b"hunter2") -> pb.CreateSecretRequest:
    return pb.CreateSecretRequest(spec=types_pb2.SecretSpec(name=name), data=data)


async def test_a_secret_is_stored_and_its_data_is_never_returned(control: ControlServicer):
    made = await control.CreateSecret(secret(), None)
    (listed,) = (await control.ListSecrets(pb.ListSecretsRequest(), None)).secrets
    assert (listed.id, listed.spec.name) == (made.id, "key")
    assert b"hunter2" not in made.SerializeToString() + listed.SerializeToString()
    with pytest.raises(AlreadyExists):
        await control.CreateSecret(secret(), None)
    await control.RemoveSecret(pb.RemoveSecretRequest(id="key"), None)
    with pytest.raises(NotFound):
        await control.RemoveSecret(pb.RemoveSecretRequest(id="key"), None)


async def test_a_list_has_only_the_names_with_a_requested_prefix(control: ControlServicer):
    for name in ("key1", "key10", "key2", "other"):
        await control.CreateSecret(secret(name), None)
        await control.CreateConfig(pb.CreateConfigRequest(spec=types_pb2.ConfigSpec(name=name, data=b"x")), None)
    secrets = await control.ListSecrets(pb.ListSecretsRequest(name_prefixes=["key1", "o"]), None)
    configs = await control.ListConfigs(pb.ListConfigsRequest(name_prefixes=["key1", "o"]), None)
    for listed in (secrets.secrets, configs.configs):
        assert [payload.spec.name for payload in listed] == ["key1", "key10", "other"]


async def test_a_config_is_returned_with_its_data_and_only_its_labels_change(control: ControlServicer):
    request = pb.CreateConfigRequest(spec=types_pb2.ConfigSpec(name="site", data=b"content"))
    made = await control.CreateConfig(request, None)
    assert made.spec.data == b"content"
    update = pb.UpdateConfigRequest(id="site", version=made.version, labels={"a": "b"})
    changed = await control.UpdateConfig(update, None)
    assert (dict(changed.spec.labels), changed.spec.data) == ({"a": "b"}, b"content")
    with pytest.raises(OutOfSequence):
        await control.UpdateConfig(update, None)


@pytest.mark.parametrize("request_", [secret(data=b""), secret(name="a/b"), secret(data=bytes(500 * 1024))])
async def test_the_manager_validates_secrets_and_configs_itself(
    control: ControlServicer, request_: pb.CreateSecretRequest
):
    with pytest.raises(InvalidArgument):
        await control.CreateSecret(request_, None)


async def test_a_backup_is_the_whole_store_at_one_version(control: ControlServicer, monkeypatch: pytest.MonkeyPatch):
    await control.CreateSecret(secret(), None)
    threads = set()

    def tasks(_: Snapshot) -> Iterator[Task]:
        threads.add(threading.get_ident())
        return iter(())

    monkeypatch.setattr(Snapshot, "tasks", tasks)
    messages = [message async for message in control.Backup(pb.BackupRequest(), None)]
    facts = messages[0].facts
    assert facts.cluster_id == "cluster1"
    assert threading.get_ident() not in threads, "the leader has more to do meanwhile than to put all tasks in order"
    restored = Store()
    restored.restore(facts.version, [message.piece for message in messages[1:]])
    found = restored.view.secret_by_name("key")
    assert found is not None
    assert (found.spec.data, restored.view.version) == (b"hunter2", facts.version)


async def test_an_abandoned_backups_snapshot_is_freed_off_the_event_loop(
    control: ControlServicer, monkeypatch: pytest.MonkeyPatch
):
    freed_by: Future[int] = Future()
    monkeypatch.setattr(store_module, "free", lambda _: freed_by.set_result(threading.get_ident()))
    backup = cast(AsyncGenerator[pb.BackupMessage, None], control.Backup(pb.BackupRequest(), None))
    await anext(backup)
    await anext(backup)
    await backup.aclose()
    async with asyncio.timeout(TIMEOUT_SECONDS):
        assert await asyncio.wrap_future(freed_by) != threading.get_ident()


@pytest.mark.parametrize("in_stack", [False, True])
async def test_templates_are_not_rendered_on_the_event_loop(
    control: ControlServicer, monkeypatch: pytest.MonkeyPatch, in_stack: bool
):
    threads: list[threading.Thread] = []
    monkeypatch.setattr(
        secrets_configs,
        "template_problems",
        lambda _: threads.append(threading.current_thread()) or (),
    )
    spec = types_pb2.ConfigSpec(name="shop_site", data=b"{{.Task.Slot}}", template_driver="golang")
    if in_stack:
        await control.ApplyStack(pb.ApplyStackRequest(name="shop", configs=[spec]), None)
    else:
        await control.CreateConfig(pb.CreateConfigRequest(spec=spec), None)
    assert threads
    assert threading.current_thread() not in threads
