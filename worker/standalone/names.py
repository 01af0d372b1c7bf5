"""Container names (pure): Docker's naming rule, and generated names for containers without one."""

import re
from collections.abc import Container
from typing import Final

from pyswarm.proto.errors import InvalidArgument

NAME_MAX: Final = 255

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]+")

_ADJECTIVES: Final = """
    airy amber ample balmy breezy brisk bronze calm candid chalky civil coral cosy crisp dapper deft dewy dusky early
    earnest fleet fluent frosty gentle glossy golden hardy hazel hearty humble ivory jaunty leafy limber lively lofty
    mellow merry misty mossy nimble olive patient placid plucky polite prompt rosy rustic sandy silken sleek snowy spry
    steady sturdy sunny supple swift tawny tidy velvet wary woolly
"""
_ANIMALS: Final = """
    alpaca ant auk avocet badger beaver bee beetle bison bittern bream carp cicada crane cricket curlew dace dunlin
    egret eider elk ermine falcon finch firefly gannet gecko godwit grebe hare heron herring ibex ibis jackdaw kestrel
    krill lapwing lark lemur linnet locust lynx marmot marten minnow moth newt oriole osprey otter petrel pipit plover
    puffin quail rook sardine shrew siskin starling tern vole wren
"""


def normalize_name(name: str) -> str:
    """Return a name without the `/` that Docker shows before it. Raises InvalidArgument."""
    bare = name.removeprefix("/")
    if len(bare) > NAME_MAX or not _NAME.fullmatch(bare):
        raise InvalidArgument(
            f"Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed",
            remedy=f"Use 2 to {NAME_MAX} of these characters.",
        )
    return bare


def generate_name(container_id: str, used: Container[str]) -> str:
    """Return two words chosen by the id. If that name is taken, append as much of the id as makes it unique."""
    number, adjectives, animals = int(container_id, 16), _ADJECTIVES.split(), _ANIMALS.split()
    words = f"{adjectives[number % len(adjectives)]}_{animals[number // len(adjectives) % len(animals)]}"
    return next(name for n in range(len(container_id) + 1) if (name := words + container_id[:n]) not in used)
