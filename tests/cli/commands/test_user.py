"""`pyswarm user` against a real manager."""

import json
import re
import time
from collections.abc import Iterator
from typing import Any

import pytest
from lib.managers.user_cluster import UserCluster, user_cluster

from pyswarm.cli.flags.users import parse_expiry
from pyswarm.manager.store.changes import Delete
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.users import PortRange, User, UserRole, UserSpec

DAY = 86400


@pytest.fixture(scope="module")
def cluster() -> Iterator[UserCluster]:
    with user_cluster() as cluster:
        yield cluster


@pytest.fixture
def root(cluster: UserCluster, pyswarm: Any) -> Any:
    """The command line on the manager of a cluster without users."""
    cluster.write(*(Delete("user", user.id) for user in cluster.snapshot.all(User)))
    pyswarm.paths = cluster.leader.paths
    return pyswarm


def stored(cluster: UserCluster, name: str) -> User:
    user = cluster.snapshot.named(User, name)
    assert user is not None
    return user


def test_create_stores_the_flags_and_prints_an_invitation_that_works(cluster: UserCluster, root: Any):
    scope = ["--stack=shop", "--stack=review-*", "--network=proxy", "--ports=80,8000-8099", "--domain=*.Shop.example"]
    output = root.ok("user", "create", "alice", "--role", "operator", *scope)
    (invitation,) = re.findall(rf"--invitation (\S+) {cluster.leader.address}\n", output)
    assert root.ok("user", "ls", "--format", "{{.Name}} {{.Status}} {{.Stacks}}") == "alice invited shop,review-*\n"
    assert cluster.redeem(invitation).name == "alice"
    spec, ports = stored(cluster, "alice").spec, (PortRange(80, 80), PortRange(8000, 8099))
    grants = (("shop", "review-*"), ("proxy",), ports, ("*.shop.example",))
    assert spec == UserSpec("alice", UserRole.OPERATOR, *grants, expires_at=spec.expires_at)
    assert spec.expires_at == pytest.approx(time.time() + 365 * DAY, abs=60)


@pytest.mark.long
def test_credentials_work_until_their_key_is_revoked(cluster: UserCluster, root: Any):
    first = root.ok("user", "create", "ci", "--role", "admin", "--credentials").strip()
    second = root.ok("user", "invite", "ci", "--credentials").strip()
    old_key = stored(cluster, "ci").keys[0].id
    assert root.ok("user", "revoke", "ci", old_key[:12], PYSWARM_CREDENTIALS=second) == f"{old_key}\n"
    assert "revoked" in root.fails("user", "ls", PYSWARM_CREDENTIALS=first)


def test_ls_filters_and_inspect_shows_no_secret(cluster: UserCluster, root: Any):
    cluster.add_user("bob", UserRole.VIEWER, stacks=("shop",))
    invitation = root.ok("user", "create", "-q", "ann", "--role", "admin", "--expires", "never").strip()
    ann, bob = (stored(cluster, name) for name in ("ann", "bob"))
    assert root.ok("user", "ls", "-q").split() == [ann.id, bob.id]
    for condition in ("role=viewer", "stack=shop", "status=active", "name=b", f"id={bob.id[:9]}"):
        assert root.ok("user", "ls", "-q", "-f", condition).split() == [bob.id]
    assert "invalid filter" in root.fails("user", "ls", "-f", "role=root")
    shown = root.ok("user", "inspect", "ann", "bob")
    assert [(each["Status"], each["Spec"]["Ports"]) for each in json.loads(shown)] == [
        ("invited", []),
        ("active", ["30000-32767"]),
    ]
    assert ann.invitation is not None
    everything = shown + root.ok("user", "inspect", "--pretty", "ann")
    assert "open until" in everything
    assert ann.invitation.secret_digest not in everything
    assert invitation[-25:] not in everything


def test_update_changes_only_what_is_given(cluster: UserCluster, root: Any):
    cluster.add_user("bob", UserRole.VIEWER, stacks=("shop",), networks=("proxy",), domains=("a.example",))
    root.ok("user", "update", "bob", "--role", "operator", "--stack", "blog", "--network", "")
    assert stored(cluster, "bob").spec == UserSpec("bob", UserRole.OPERATOR, ("blog",), domains=("a.example",))
    root.ok("user", "update", "bob", "--all-stacks", "--role", "admin")
    assert stored(cluster, "bob").spec == UserSpec("bob", UserRole.ADMIN)


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (["create", "bob", "--role", "viewer"], "already exists"),
        (["create", "eve", "--role", "operator", "--stack", ""], "--stack is empty"),
        (["create", "eve", "--role", "operator", "--stack", "shop_x"], "shop"),
        (["create", "eve", "--role", "operator", "--ports", "80"], "limited to stacks"),
        (["create", "eve", "--role", "operator", "--stack", "a", "--ports", "9-1"], "reversed"),
        (["create", "eve", "--role", "viewer", "--expires", "2001-01-01"], "not in the future"),
        (["update", "bob", "--role", "admin"], "cannot be limited"),
        (["update", "bob", "--stack", ""], "--stack is empty"),
        (["update", "eve", "--role", "admin"], "no such user"),
        (["revoke", "bob", ""], "KEY is empty"),
        (["revoke", "bob", "nokey"], "has no key"),
        (["invite", "eve"], "no such user"),
        (["rm", ""], "no such user"),
    ],
    ids=str,
)
def test_a_mistake_is_explained_and_changes_nothing(cluster: UserCluster, root: Any, words: list[str], cause: str):
    cluster.add_user("bob", UserRole.VIEWER, stacks=("shop",))
    before = list(cluster.snapshot.all(User))
    message, _remedy = root.fails("user", *words).splitlines()
    assert cause in message
    assert list(cluster.snapshot.all(User)) == before


def test_rm_continues_after_an_unknown_user(cluster: UserCluster, root: Any):
    cluster.add_user("bob", UserRole.VIEWER)
    result = root.run("user", "rm", "eve", "bob")
    assert (result.status, result.out, cluster.snapshot.count("user")) == (1, "bob\n", 0)


@pytest.mark.parametrize(
    ("text", "expires_at"),
    [("never", 0), ("90d", 10 + 90 * DAY), ("1h30m", 5410), ("1970-01-02", DAY), ("1970-01-02T01:00+01:00", DAY)],
)
def test_an_expiry_is_a_duration_a_date_or_never(text: str, expires_at: float):
    assert parse_expiry(text, now=10) == expires_at


@pytest.mark.parametrize("text", ["", "0", "0d", "-1d", "90", "1y", "٣d", "1970-01-01", "2030-02-30", "9" * 20 + "d"])
def test_anything_else_is_no_expiry(text: str):
    with pytest.raises(InvalidArgument, match="--expires"):
        parse_expiry(text, now=10)
