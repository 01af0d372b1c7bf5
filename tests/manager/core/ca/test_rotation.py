"""The phases of a root rotation, what each waits for, and what the operator can do meanwhile."""

import msgspec
import pytest
from lib.pki.imported_cas import make_ca
from lib.pki.rotation import an_upgraded_cluster, an_upgraded_node, having_reported
from msgspec.structs import replace

from pyswarm.common.pki.join_token import parse_join_token, root_digest
from pyswarm.common.rules.rotation_waits import Wait, rotation_waits, rotation_warnings
from pyswarm.manager.core.ca import rotation
from pyswarm.manager.core.ca.root import key_from_pem
from pyswarm.manager.core.ca.tokens import role_of_token, rotate_join_token
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, JoinTokenInvalid
from pyswarm.proto.model.objects import Cluster, ExternalCA, RootCA
from pyswarm.proto.model.states import NodeState, Role, RotationPhase

PHASES = TRUST, REISSUE, RETIRE = RotationPhase.TRUST, RotationPhase.REISSUE, RotationPhase.RETIRE
SERVERS = (ExternalCA("cfssl", "https://ca.test", key_pem="CLIENT KEY"),)


def a_ca() -> RootCA:
    pair = make_ca()
    return RootCA(pair.certificate_pem, pair.key_pem)


class World:
    def __init__(self) -> None:
        self.cluster = an_upgraded_cluster()
        self.old, self.new = self.cluster.root_ca, a_ca()
        self.nodes = {id: an_upgraded_node(id) for id in ("w1", "w2")} | {"m1": an_upgraded_node("m1", Role.MANAGER)}

    @property
    def snapshot(self) -> Snapshot:
        return Snapshot.of(self.cluster, *self.nodes.values())

    @property
    def root_ca(self) -> RootCA:
        return self.cluster.root_ca

    @property
    def phase(self) -> RotationPhase | None:
        return self.root_ca.rotation and self.root_ca.rotation.phase

    @property
    def waits(self) -> dict[str, Wait]:
        return {node.id: wait for node, wait in rotation_waits(self.root_ca, self.nodes.values())}

    def store(self, root_ca: RootCA) -> None:
        self.cluster = replace(self.cluster, root_ca=root_ca)

    def start(self, new_ca: RootCA | None = None, *, force: bool = False) -> None:
        self.store(rotation.start(self.snapshot, new_ca or self.new, force=force, now=9.0))

    def report(self, *ids: str) -> None:
        for id in ids or self.nodes:
            self.nodes[id] = having_reported(self.nodes[id], self.root_ca)

    def set_state(self, id: str, state: NodeState) -> None:
        self.nodes[id] = replace(self.nodes[id], status=replace(self.nodes[id].status, state=state))

    def advance(self) -> bool:
        plan = rotation.advance(self.snapshot, worker_secret=b"W" * 16, manager_secret=b"M" * 16)
        for change in plan.changes:
            assert isinstance(change, Update)
            assert isinstance(change.object, Cluster)
            self.cluster = change.object
        return bool(plan.changes)

    def run_until(self, phase: RotationPhase | None, *ids: str) -> None:
        while self.phase is not phase:
            self.report(*ids)
            assert self.advance()


def in_phase(phase: RotationPhase) -> World:
    world = World()
    world.start()
    world.run_until(phase)
    return world


def test_the_phases_trust_and_sign_with_the_documented_roots() -> None:
    world = in_phase(TRUST)
    old, new = world.old, world.new
    for phase, trusted, signer in ((TRUST, (old, new), old), (REISSUE, (old, new), new), (RETIRE, (new,), new)):
        world.run_until(phase)
        assert world.root_ca.bundle_pem == "".join(each.certificate_pem for each in trusted)
        assert world.root_ca.digest == root_digest(world.root_ca.bundle_pem)
        assert (world.root_ca.certificate_pem, world.root_ca.key_pem) == (signer.certificate_pem, signer.key_pem)
    assert old.key_pem.encode() not in msgspec.msgpack.encode(world.cluster)
    world.run_until(None)
    assert (world.root_ca.bundle_pem, world.root_ca.ticket_key_pem) == (new.certificate_pem, world.old.ticket_key_pem)
    assert not world.advance()


def test_an_external_ca_replaces_the_key_and_its_client_key_is_deleted_with_it() -> None:
    world = World()
    world.start(RootCA(world.new.certificate_pem, external_cas=SERVERS))
    assert not world.root_ca.external_cas
    world.run_until(None)
    assert (world.root_ca.key_pem, world.root_ca.external_cas) == ("", SERVERS)
    world.start(a_ca())
    world.run_until(RETIRE)
    assert b"CLIENT KEY" not in msgspec.msgpack.encode(world.cluster)


def test_tokens_keep_their_secrets_until_the_old_root_is_retired() -> None:
    world = in_phase(TRUST)
    before, during = world.old.join_tokens, world.root_ca.join_tokens
    assert parse_join_token(during.worker).secret == parse_join_token(before.worker).secret
    assert role_of_token(world.root_ca, during.manager) is Role.MANAGER
    with pytest.raises(JoinTokenInvalid, match="before a root rotation"):
        role_of_token(world.root_ca, before.worker)
    world.run_until(REISSUE)
    assert world.root_ca.join_tokens == during
    world.run_until(RETIRE)
    after = world.root_ca.join_tokens
    assert role_of_token(world.root_ca, after.worker) is Role.WORKER
    secrets = {parse_join_token(text).secret for text in (during.worker, during.manager, after.worker, after.manager)}
    assert len(secrets) == 4


@pytest.mark.parametrize(
    ("phase", "wait"), [(TRUST, Wait.BUNDLE), (REISSUE, Wait.CERTIFICATE), (RETIRE, Wait.RETIREMENT)]
)
def test_a_phase_waits_for_every_agent_and_every_manager(phase: RotationPhase, wait: Wait) -> None:
    world = in_phase(phase)
    world.report("w1")
    world.nodes["m1"] = having_reported(world.nodes["m1"], world.root_ca, only_agent=True)
    assert world.waits == {"w2": wait, "m1": Wait.MANAGER}
    (line,) = rotation_warnings(world.root_ca, world.nodes.values())
    assert f"({phase.name.lower()}), waiting for 2 nodes" in line
    for id in ("w2", "m1"):
        assert not world.advance()
        world.report(id)
    assert world.advance()


@pytest.mark.parametrize("phase", PHASES)
def test_membership_changes_decide_who_is_waited_for(phase: RotationPhase) -> None:
    world = in_phase(phase)
    world.report()
    world.nodes["w3"] = an_upgraded_node("w3", state=NodeState.UNKNOWN)
    world.nodes["w1"] = replace(world.nodes["w1"], role=Role.MANAGER)
    assert world.waits == {"w3": Wait.CONNECTION, "w1": Wait.MANAGER}
    # A demoted manager counts until it has left the Raft group.
    world.nodes["w1"] = replace(world.nodes["w1"], role=Role.WORKER, manager_status=world.nodes["m1"].manager_status)
    assert "w1" in world.waits
    world.nodes["w1"] = replace(world.nodes["w1"], manager_status=None)
    world.nodes["w3"] = replace(world.nodes["w3"], status=replace(world.nodes["w3"].status, has_left=True))
    assert world.advance()


def test_force_skips_only_the_workers_that_are_down_at_that_moment() -> None:
    world = in_phase(TRUST)
    world.set_state("w1", NodeState.DOWN)
    world.set_state("m1", NodeState.DOWN)
    world.set_state("w2", NodeState.UNKNOWN)
    assert world.waits == {"w1": Wait.WORKER_DOWN, "m1": Wait.MANAGER_DOWN, "w2": Wait.CONNECTION}
    world.store(rotation.skip_down_workers(world.snapshot))
    with pytest.raises(FailedPrecondition, match="waits for m1, w2"):
        rotation.skip_down_workers(world.snapshot)
    world.set_state("w2", NodeState.DOWN)
    assert world.waits.keys() == {"m1", "w2"}
    world.run_until(None, "m1", "w2")


def test_a_skipped_worker_is_waited_for_again_when_it_returns() -> None:
    world = World()
    world.set_state("w1", NodeState.DOWN)
    world.start(force=True)
    assert "w1" not in world.waits
    world.set_state("w1", NodeState.UNKNOWN)  # as after an election
    assert "w1" not in world.waits
    world.set_state("w1", NodeState.READY)
    assert "w1" in world.waits


def test_a_certificate_for_the_current_key_is_refused() -> None:
    world = World()
    with pytest.raises(InvalidArgument, match="same key"):
        world.start(RootCA(make_ca(key=key_from_pem(world.old.key_pem)).certificate_pem, world.old.key_pem))


def test_the_current_certificate_changes_only_how_it_signs() -> None:
    world = World()
    world.start(RootCA(world.old.certificate_pem, external_cas=SERVERS))
    assert world.root_ca == replace(world.old, key_pem="", external_cas=SERVERS)


@pytest.mark.parametrize("phase", PHASES)
def test_during_a_rotation_the_new_ca_can_be_repaired_but_not_replaced(phase: RotationPhase) -> None:
    world = in_phase(phase)
    with pytest.raises(FailedPrecondition, match="already in progress"):
        world.start(a_ca())
    world.start(RootCA(world.new.certificate_pem, external_cas=SERVERS))
    assert world.phase is phase
    world.run_until(None)
    assert (world.root_ca.key_pem, world.root_ca.external_cas) == ("", SERVERS)


def test_an_abort_restores_the_old_root_but_not_a_rotated_token() -> None:
    world = in_phase(TRUST)
    world.store(rotate_join_token(world.root_ca, Role.WORKER, b"x" * 16))
    restored = rotation.abort(world.root_ca, force=False)
    assert restored == rotate_join_token(world.old, Role.WORKER, b"x" * 16)
    with pytest.raises(FailedPrecondition, match="no root rotation is in progress"):
        rotation.abort(restored, force=True)


def test_a_forced_abort_rotates_back_and_counts_no_earlier_report() -> None:
    world = in_phase(REISSUE)
    world.report("w1")
    with pytest.raises(FailedPrecondition, match="--abort --force"):
        rotation.abort(world.root_ca, force=False)
    world.store(rotation.abort(world.root_ca, force=True))
    # The others last reported a certificate of the old root, but may be about to install one of the new.
    assert world.waits.keys() == world.nodes.keys()
    world.run_until(RETIRE)
    assert (world.root_ca.bundle_pem, world.root_ca.key_pem) == (world.old.certificate_pem, world.old.key_pem)
    with pytest.raises(FailedPrecondition, match="has been deleted"):
        rotation.abort(world.root_ca, force=True)
