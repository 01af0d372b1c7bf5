"""Output formatting: model objects → rows → tables, templates and JSON (pure; the time `now` is passed in)."""
