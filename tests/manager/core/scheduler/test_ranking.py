"""The best leaf is the one that a scan of all of them would find."""

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from pyswarm.manager.core.scheduler.ranking import Path, Ranking

LEAVES = [(a, b, c) for a in "xy" for b in "12" for c in "lmn"]
STEPS = st.lists(st.tuples(st.sampled_from(["load", "ease", "remove", "add"]), st.sampled_from(LEAVES)), max_size=30)


@given(st.sets(st.sampled_from(LEAVES), min_size=1), STEPS)
def test_regions_are_compared_before_their_zones(leaves: set[Path], steps: list[tuple[str, Path]]) -> None:
    load: Counter[Path] = Counter()
    ranking = Ranking(leaves, load.__getitem__)
    there = set(leaves)
    for what, leaf in steps:
        if leaf not in leaves:
            continue
        if what in ("load", "ease"):
            for depth in (1, 2, 3):
                load[leaf[:depth]] += 1 if what == "load" else -1
            if what == "ease":
                ranking.load_decreased(leaf)
        elif what == "remove":
            ranking.remove(leaf)
            there.discard(leaf)
        else:
            ranking.add(leaf)
            there.add(leaf)
        best = ranking.best()
        least = min(([load[each[:depth]] for depth in (1, 2, 3)] for each in there), default=None)
        assert (None if best is None else [load[best[:depth]] for depth in (1, 2, 3)]) == least
        assert best is None or best in there
