"""Stacks that run on a copy of another stack's data: previews with `--data-from`, and rehearsals (pure)."""
