"""A lab's context, beside the user's other contexts."""

import hashlib

import msgspec
import pytest
from lib.pki.imported_cas import make_ca
from msgspec.structs import replace

from pyswarm.cli.contexts import store
from pyswarm.cli.contexts.credentials import Credentials, format_credentials
from pyswarm.cli.settings import SelectedContext
from pyswarm.deploy.lab.uplink.context import ContextRequest, ContextState, apply

CA = make_ca()
CREDENTIALS = Credentials(key_pem=CA.key_pem, roots_pem=CA.certificate_pem, addresses=("10.77.1.1:2377",))
REMOVE = ContextRequest(lab_directory="/labs/lab")
UPDATE = replace(REMOVE, name="lab", address="127.0.0.1:23772")
CREATE = replace(REMOVE, address="127.0.0.1:23770", credentials=format_credentials(CREDENTIALS), may_select=True)


@pytest.fixture(autouse=True)
def _own_contexts(tmp_path, monkeypatch):
    monkeypatch.setenv("PYSWARM_CONFIG", str(tmp_path))


def test_the_context_is_current_for_as_long_as_the_lab_exists():
    assert apply(CREATE) == ContextState("lab", current="lab")
    assert apply(REMOVE) == ContextState("", current="")
    assert store.context_names() == []


def test_on_a_real_node_it_does_not_become_current():
    assert apply(replace(CREATE, may_select=False)) == ContextState("lab", current="")


def test_the_users_own_context_of_the_same_name_stays():
    own = store.create_context("lab", store.ContextConfig(credentials=CREDENTIALS))
    store.set_current_context("lab")
    assert apply(CREATE) == apply(CREATE) == ContextState("lab-2", current="lab")
    assert apply(REMOVE) == ContextState("", current="lab")
    assert store.load_context(own.selected).config == own.config


def test_a_restart_updates_the_address_and_keeps_the_users_choice():
    assert apply(UPDATE).name == ""
    apply(CREATE)
    store.set_current_context("default")
    store.load_context(SelectedContext("lab")).learn(managers=CREDENTIALS.addresses)
    assert apply(UPDATE) == ContextState("lab", current="")
    assert list(map(str, store.load_context(SelectedContext("lab")).addresses)) == [UPDATE.address]


def test_a_second_users_context_goes_with_the_lab_but_not_another_clusters_at_that_address():
    apply(CREATE)
    alice = replace(CREDENTIALS, key_pem=make_ca().key_pem, addresses=(CREATE.address,))
    store.create_context("alice", store.new_config(alice, None))
    store.create_context("tunnel", store.new_config(replace(alice, roots_pem=make_ca().certificate_pem), None))
    store.remove_context("lab")
    assert apply(UPDATE).name == ""
    apply(replace(CREATE, name="lab"))
    assert store.context_names() == ["alice", "lab", "tunnel"]
    apply(REMOVE)
    assert store.context_names() == ["tunnel"]


def test_other_contexts_still_find_the_roots_that_an_earlier_release_has_learned():
    released = msgspec.json.encode({"version": 1, "credentials": CREDENTIALS, "via": ""})
    context = store.create_context("prod", store.ContextConfig(credentials=CREDENTIALS))
    assert hashlib.sha256(released).hexdigest()[:32] in context.learned_file.name
