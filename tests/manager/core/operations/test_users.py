"""Decisions about users, their keys and their invitations."""

import random

import pytest
from lib.specs.builders import a_cluster
from msgspec.structs import replace

from pyswarm.common.pki.invitation import make_invitation, parse_invitation
from pyswarm.common.validation.users import key_label, validate_user_spec
from pyswarm.manager.core.operations import users
from pyswarm.manager.core.operations.users import redeem_invitation, revoke_keys
from pyswarm.manager.store.changes import Update
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    ResourceExhausted,
)
from pyswarm.proto.model.users import Invitation, PortRange, User, UserKey, UserRole, UserSpec

NOW = 1000.0
SPEC = UserSpec("alice", UserRole.OPERATOR, stacks=("shop",))
INVITATION = Invitation("digest", NOW + 10)
ALICE = User("a" * 25, version=3, spec=SPEC, keys=(UserKey("k1x"), UserKey("k2x")), invitation=INVITATION)


def snapshot_of(*stored: User, format: int = FORMAT) -> Snapshot:
    return Snapshot.of(replace(a_cluster(), format=format), *stored)


def create(snapshot: Snapshot, spec: UserSpec = SPEC) -> None:
    users.create_user(snapshot, spec, Invitation("other"), user_id="new", now=NOW)


def test_names_are_unique_whatever_their_case():
    with pytest.raises(AlreadyExists):
        create(snapshot_of(ALICE), replace(SPEC, name="Alice"))


def test_a_cluster_has_at_most_a_thousand_users():
    others = [User(f"u{number}", spec=UserSpec(f"u{number}")) for number in range(1000)]
    create(snapshot_of(*others[1:]))
    with pytest.raises(ResourceExhausted):
        create(snapshot_of(*others))


def test_a_user_has_at_most_ten_keys():
    keys = tuple(UserKey(f"k{number}") for number in range(10))
    users.redeem_invitation(snapshot_of(replace(ALICE, keys=keys[1:])), "digest", UserKey("new"), now=NOW)
    full = replace(ALICE, keys=keys)
    with pytest.raises(ResourceExhausted):
        users.redeem_invitation(snapshot_of(full), "digest", UserKey("new"), now=NOW)
    with pytest.raises(ResourceExhausted):
        users.invite_user(snapshot_of(full), full, Invitation("next"), now=NOW)


def test_an_invitation_expires():
    with pytest.raises(PermissionDenied, match="has expired") as refusal:
        users.redeem_invitation(snapshot_of(ALICE), "digest", UserKey("new"), now=INVITATION.expires_at)
    assert "pyswarm user invite" in refusal.value.remedy


def test_a_new_invitation_replaces_the_open_one():
    snapshot = snapshot_of(ALICE)
    snapshot = snapshot.with_changes(users.invite_user(snapshot, ALICE, Invitation("next"), now=NOW).changes, version=4)
    with pytest.raises(PermissionDenied, match="replaced"):
        users.redeem_invitation(snapshot, "digest", UserKey("new"), now=NOW)


def test_an_expired_user_is_not_invited_but_can_be_updated():
    expired = replace(ALICE, spec=replace(SPEC, expires_at=NOW))
    with pytest.raises(FailedPrecondition, match="has expired"):
        users.invite_user(snapshot_of(expired), expired, INVITATION, now=NOW)
    assert users.update_user(expired, replace(expired.spec, role=UserRole.VIEWER), version=3, now=NOW).changes


def test_an_update_neither_renames_nor_overwrites_a_newer_change():
    with pytest.raises(InvalidArgument, match="renamed"):
        users.update_user(ALICE, replace(SPEC, name="bob"), version=3, now=NOW)
    with pytest.raises(OutOfSequence):
        users.update_user(ALICE, SPEC, version=2, now=NOW)


def test_revoking_all_keys_also_revokes_the_invitation():
    assert users.revoke_keys(ALICE, "").changes == (Update(replace(ALICE, keys=(), invitation=None)),)
    assert users.revoke_keys(ALICE, "k1").changes == (Update(replace(ALICE, keys=ALICE.keys[1:])),)
    with pytest.raises(InvalidArgument, match="ambiguous"):
        users.revoke_keys(ALICE, "k")
    with pytest.raises(NotFound):
        users.revoke_keys(ALICE, "x")


def test_a_short_name_is_not_taken_for_an_id_prefix():
    assert users.find_user(snapshot_of(ALICE), "a" * 8) == users.find_user(snapshot_of(ALICE), "ALICE") == ALICE
    for reference in ("", "a"):
        with pytest.raises(NotFound):
            users.find_user(snapshot_of(ALICE), reference)


@pytest.mark.parametrize(
    "fields",
    [
        *({"name": name} for name in ("", "a b", "-a", "a\n", "ä", "a" * 64, "Root")),
        *({"role": role} for role in (UserRole.UNSET, UserRole.ADMIN)),
        *({"stacks": (stack,)} for stack in ("", "*", "*a", "a*b", "a**", "a?", "[a]", "shop_")),
        *({"ports": (PortRange(*ends),)} for ends in ((0, 1), (2, 1), (1, 65536))),
        *({"domains": (domain,)} for domain in ("", "*", "*.", "a.*.b", "A.b", "a..b", "-a.b")),
        *({"expires_at": time} for time in (-1.0, float("nan"), float("inf"))),
        {"networks": ("a b",)},
        {"stacks": (), "networks": ("proxy",)},
        {"stacks": tuple(f"s{number}" for number in range(101))},
    ],
    ids=lambda fields: str(fields)[:50],
)
def test_an_invalid_spec_is_refused_with_a_remedy(fields: dict[str, object]):
    with pytest.raises(InvalidArgument) as refusal:
        validate_user_spec(replace(SPEC, **fields))
    assert refusal.value.remedy


def test_a_spec_may_use_every_grant():
    grants = {"stacks": ("shop", "review-*"), "networks": ("a.b",), "domains": ("*.shop.example.com", "shop")}
    validate_user_spec(replace(SPEC, name="a.b@example.com", ports=(PortRange(1, 65535),), **grants))


def test_a_keys_label_is_short_and_printable():
    assert key_label("\x1b[2Jlap\ntop" + "x" * 99) == "[2Jlaptop" + "x" * 53


def test_a_damaged_invitation_is_refused_without_being_quoted():
    token, rng = make_invitation("roots", bytes(range(16))), random.Random(1)
    text = str(token)
    assert parse_invitation(f" {text}\r\n") == token
    assert token.secret not in repr(token)
    for _ in range(500):
        at = rng.randrange(len(text) - 1)
        damaged = text[:at] + rng.choice(["", "é", "\0", "_", "٣", "zz"]) + text[at + 1 :]
        with pytest.raises(InvalidArgument) as refusal:
            parse_invitation(damaged)
        assert token.secret[:10] not in str(refusal.value)
        assert refusal.value.remedy


def test_the_id_of_a_key_is_no_invitation() -> None:
    with pytest.raises(PermissionDenied, match="not valid"):
        redeem_invitation(Snapshot.of(User("u1", keys=(UserKey("k1"),))), "k1", UserKey("k2"), now=0)


def test_revoking_all_keys_of_a_user_without_any_changes_nothing() -> None:
    assert revoke_keys(User("u1"), "").changes == ()
